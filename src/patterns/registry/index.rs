//! A map by the hashes of keys. It does not have the keys, so it runs no code of the user's.

use core::{iter, mem};
use std::collections::HashMap;

use crate::store::hasher::DefaultHashBuilder;

/// Identifies an entry, or a request that waits for one: the hash of its key, and a number that rises.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryId {
    pub(super) hash: u64,
    pub(super) number: u64,
}

/// Values by their ids.
pub(super) struct Index<T> {
    buckets: HashMap<u64, Bucket<T>, DefaultHashBuilder>,
    len: usize,
}

/// Values with one hash, by rising numbers. There is rarely more than one.
struct Bucket<T> {
    first: (u64, T),
    more: Vec<(u64, T)>,
}

impl<T> Bucket<T> {
    fn iter(&self) -> impl Iterator<Item = &(u64, T)> {
        iter::once(&self.first).chain(&self.more)
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        let mut all = iter::once(&mut self.first).chain(&mut self.more);
        all.find(|(other, _)| *other == number).map(|(_, value)| value)
    }
}

impl<T: Clone> Index<T> {
    pub(super) fn new() -> Self {
        Self { buckets: HashMap::default(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.buckets.values().flat_map(Bucket::iter).map(|(_, value)| value)
    }

    /// Returns the next value after an id that has the same hash.
    pub(super) fn after(&self, id: EntryId) -> Option<(EntryId, T)> {
        let mut all = self.buckets.get(&id.hash)?.iter();
        let (number, value) = all.find(|(number, _)| *number > id.number)?;
        Some((EntryId { number: *number, ..id }, value.clone()))
    }

    pub(super) fn get(&self, id: EntryId) -> Option<&T> {
        let mut all = self.buckets.get(&id.hash)?.iter();
        all.find(|(number, _)| *number == id.number).map(|(_, value)| value)
    }

    pub(super) fn get_mut(&mut self, id: EntryId) -> Option<&mut T> {
        self.buckets.get_mut(&id.hash)?.get_mut(id.number)
    }

    /// Adds a value. Its number must be larger than all before.
    pub(super) fn push(&mut self, id: EntryId, value: T) {
        let new = (id.number, value);
        match self.buckets.get_mut(&id.hash) {
            Some(bucket) => bucket.more.push(new),
            None => drop(self.buckets.insert(id.hash, Bucket { first: new, more: Vec::new() })),
        }
        self.len += 1;
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<T> {
        let bucket = self.buckets.get_mut(&id.hash)?;
        let removed = if bucket.first.0 != id.number {
            let at = bucket.more.iter().position(|(number, _)| *number == id.number)?;
            bucket.more.remove(at)
        } else if bucket.more.is_empty() {
            self.buckets.remove(&id.hash)?.first
        } else {
            mem::replace(&mut bucket.first, bucket.more.remove(0))
        };
        self.len -= 1;
        // Iteration costs as much as the capacity, so give back what a past peak left behind.
        if self.buckets.capacity() > 8 * self.len.max(64) {
            self.buckets.shrink_to(2 * self.len);
        }
        Some(removed.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capacity_of_a_past_peak_is_given_back() {
        let id = |number| EntryId { hash: number, number };
        let mut index = Index::new();
        (0..10_000).for_each(|number| index.push(id(number), number));
        (1..10_000).for_each(|number| assert_eq!(index.remove(id(number)), Some(number)));
        assert!(index.buckets.capacity() <= 512);
        assert!(index.values().eq([&0]));
    }
}
