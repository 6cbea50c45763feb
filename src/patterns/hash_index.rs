//! A hash table whose caller supplies the hashes, so that it never calls a key's methods by itself.
//!
//! Those methods may panic. The map and the flights therefore hash a key once and compare it once, before they change
//! anything. From then on they find their entry by its hash and an id, so cleaning up cannot fail.

use core::hash::{BuildHasherDefault, Hasher};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// An index shrinks only if it has room for more entries than this.
const KEPT_CAPACITY: usize = 16;

type ByHash<T> = HashMap<u64, T, BuildHasherDefault<Prehashed>>;

pub(super) struct HashIndex<T> {
    entries: ByHash<T>,
    /// Entries whose hash was taken when they were inserted.
    collided: ByHash<Vec<T>>,
}

impl<T> Default for HashIndex<T> {
    fn default() -> Self {
        Self { entries: ByHash::default(), collided: ByHash::default() }
    }
}

impl<T> HashIndex<T> {
    #[inline]
    pub(super) fn find(&mut self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<&mut T> {
        let first = self.entries.get_mut(&hash).filter(|entry| is_it(entry));
        first.or_else(|| self.collided.get_mut(&hash)?.iter_mut().find(|entry| is_it(entry)))
    }

    /// Adds an entry, without checking for an equal one.
    #[inline]
    pub(super) fn insert(&mut self, hash: u64, entry: T) {
        match self.entries.entry(hash) {
            Entry::Vacant(vacant) => _ = vacant.insert(entry),
            Entry::Occupied(_) => self.collided.entry(hash).or_default().push(entry),
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<T> {
        if self.entries.get(&hash).is_some_and(&is_it) {
            return remove_and_shrink(&mut self.entries, hash);
        }
        let others = self.collided.get_mut(&hash)?;
        let removed = others.swap_remove(others.iter().position(is_it)?);
        if others.is_empty() {
            remove_and_shrink(&mut self.collided, hash);
        }
        Some(removed)
    }
}

#[inline]
fn remove_and_shrink<T>(map: &mut ByHash<T>, hash: u64) -> Option<T> {
    let removed = map.remove(&hash);
    if map.capacity() > KEPT_CAPACITY.max(8 * map.len()) {
        map.shrink_to(2 * map.len());
    }
    removed
}

#[derive(Default)]
struct Prehashed(u64);

impl Hasher for Prehashed {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    #[inline]
    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only hashes are hashed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_with_one_hash_stay_apart() {
        let mut index = HashIndex::default();
        (0..4).for_each(|entry| index.insert(7, entry));
        for (gone, left) in [(0, 3), (2, 2), (1, 1), (3, 0)] {
            assert_eq!(index.find(7, |entry| *entry == gone).copied(), Some(gone));
            assert_eq!(index.remove(7, |entry| *entry == gone), Some(gone));
            assert_eq!(index.remove(7, |entry| *entry == gone), None);
            assert_eq!(index.entries.len() + index.collided.values().flatten().count(), left);
        }
        assert!(index.collided.is_empty());
    }
}
