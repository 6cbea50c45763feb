//! A hash table for use under a lock, where no method of a user's key may run.
//!
//! A key's `Hash`, `Eq`, `Clone` and `Drop` can panic, block, or call back into the table's owner. So the caller hashes
//! the key before it locks, a [`KeyIndex`] stores that hash, and removed values go back to the caller. A [`Search`]
//! compares keys while the lock is free.
//!
//! Entries are numbered in order of insertion, and a search visits those of its hash in that order. An entry that is
//! inserted during a comparison therefore comes later, and is not missed. A search changes nothing, so it can be
//! abandoned at any point.
//!
//! No call pays for all entries: the [buckets] are split and merged one at a time, and the entries never move.
#![cfg_attr(not(feature = "jobs"), allow(dead_code, reason = "the job queue uses the rest"))]

mod bucket;
mod buckets;
#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;

use core::convert::identity;
use core::ops::{Deref, Index, IndexMut};

use self::bucket::{Bucket, Link};
use self::buckets::{Buckets, LOAD_MAX};
use super::slots::Slots;

/// Identifies an entry. Unlike a position, it is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) hash: u64,
    /// Later entries have larger serials. None has 0.
    pub(crate) serial: u64,
}

struct Node<T> {
    id: EntryId,
    value: T,
}

/// Values by the hashes of their keys. A value keeps its position until it is removed.
pub(crate) struct KeyIndex<T> {
    nodes: Slots<Node<T>>,
    buckets: Buckets,
    last_serial: u64,
}

impl<T> KeyIndex<T> {
    pub(crate) fn new() -> Self {
        Self { nodes: Slots::default(), buckets: Buckets::new(), last_serial: 0 }
    }

    /// Returns about how much memory the entries and their buckets use.
    pub(crate) fn bytes(&self) -> usize {
        self.nodes.bytes() + self.len() * size_of::<Bucket>() / LOAD_MAX
    }

    /// Frees what an empty index keeps for later entries. Serials continue.
    pub(crate) fn free_if_empty(&mut self) {
        if self.len() == 0 && self.nodes.bytes() > 0 {
            self.nodes = Slots::default();
            self.buckets = Buckets::new();
        }
    }

    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    #[inline(always)]
    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        Some(&self.nodes.get(at)?.value)
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        Some(&mut self.nodes.get_mut(at)?.value)
    }

    /// Returns the positions and values of all entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        self.nodes.iter().map(|(at, node)| (at, &node.value))
    }

    /// Returns the offset in its bucket, the position and the node of the oldest entry with a hash that `is_it` accepts.
    /// Skips the offsets below `first`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn find_node(
        &self,
        hash: u64,
        first: usize,
        is_it: impl Fn(&Node<T>) -> bool,
    ) -> Option<(usize, usize, &Node<T>)> {
        let links = self.buckets.links(hash as u32);
        let mut offset = first;
        loop {
            let link = links.get(offset)?;
            if link.hash == hash as u32 {
                let node = &self.nodes[link.at as usize];
                if node.id.hash == hash && is_it(node) {
                    return Some((offset, link.at as usize, node));
                }
            }
            offset += 1;
        }
    }

    /// Returns the positions of the entries with a hash, oldest first.
    pub(crate) fn with_hash(&self, hash: u64) -> impl Iterator<Item = usize> {
        let positions = self.buckets.links(hash as u32).iter().map(|link| link.at as usize);
        positions.filter(move |at| self.id(*at).hash == hash)
    }

    /// Returns the id of the entry at a position.
    pub(crate) fn id(&self, at: usize) -> EntryId {
        self.nodes[at].id
    }

    /// Returns the position of an entry, unless it was removed.
    pub(crate) fn position(&self, id: EntryId) -> Option<usize> {
        Some(self.find_node(id.hash, 0, |node| node.id == id)?.1)
    }

    /// Returns the position of the oldest value with a hash that `is_it` accepts.
    #[inline(always)]
    pub(crate) fn position_of(&self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<usize> {
        Some(self.find_node(hash, 0, |node| is_it(&node.value))?.1)
    }

    /// Returns what [`find_node`](Self::find_node) does for the oldest entry that has the hash of `id` and is newer.
    /// `offset` is where `id` was last seen in its bucket, if it was.
    #[inline]
    fn after(&self, id: EntryId, offset: Option<usize>) -> Option<(usize, usize, &Node<T>)> {
        // Start again if the entry was removed or its link has moved.
        let first = offset.filter(|offset| {
            let link = self.buckets.links(id.hash as u32).get(*offset);
            link.is_some_and(|link| self.id(link.at as usize) == id)
        });
        self.find_node(id.hash, first.unwrap_or(0), |node| node.id.serial > id.serial)
    }

    /// Adds a value without checking for an equal key, and returns its position.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, value: T) -> usize {
        // The value gets the lowest vacant position, so that fits into a link.
        assert!(self.len() < u32::MAX as usize, "capacity overflow");
        self.last_serial += 1;
        let id = EntryId { hash, serial: self.last_serial };
        let at = self.nodes.insert_with(|| Node { id, value });
        self.buckets.insert(Link { hash: hash as u32, at: at as u32 }, self.nodes.len());
        at
    }

    /// Prefetches the bucket that the removal of a value changes, if the index is too large for the cache.
    #[inline(always)]
    pub(crate) fn prefetch_removal(&self, at: usize) {
        if self.buckets.is_large() {
            self.buckets.prefetch(self.id(at).hash as u32);
        }
    }

    /// Removes a value, which the caller drops after it has unlocked.
    #[inline(always)]
    pub(crate) fn remove(&mut self, at: usize) -> T {
        self.remove_with(at, identity)
    }

    /// Like [`remove`](Self::remove), but moves out only a part of a large value. `part` must not panic.
    #[inline(always)]
    pub(crate) fn remove_with<R>(&mut self, at: usize, part: impl FnOnce(T) -> R) -> R {
        let (id, part) = self.nodes.remove_with(at, |node| (node.id, part(node.value)));
        self.buckets.remove(Link { hash: id.hash as u32, at: at as u32 }, self.nodes.len());
        part
    }

    /// Removes the oldest value with a hash that `is_it` accepts.
    #[inline]
    pub(crate) fn take(&mut self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<T> {
        Some(self.remove(self.position_of(hash, is_it)?))
    }
}

impl<T> Index<usize> for KeyIndex<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, at: usize) -> &T {
        &self.nodes[at].value
    }
}

impl<T> IndexMut<usize> for KeyIndex<T> {
    #[inline(always)]
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.nodes[at].value
    }
}

/// The data under a lock that contains a [`KeyIndex`].
pub(crate) trait Indexed {
    type Value;
    /// Keeps an entry's key alive while the lock is free.
    type Candidate;

    fn index(&self) -> &KeyIndex<Self::Value>;

    /// Shares the key of a value, without running user code.
    fn candidate(value: &Self::Value) -> Self::Candidate;
}

/// Where [`Search::scan`] has stopped.
pub(crate) enum Scan<G, C> {
    /// This entry has the key. The lock is free, so it may have been removed since.
    Match(C),
    /// Every entry with the hash has been compared, which stays true while this guard is held.
    End(G),
}

/// A lookup of one key, which releases the lock for each comparison.
pub(crate) struct Search {
    /// The entry that was compared last, and the offset in its bucket at that time.
    last: EntryId,
    offset: Option<usize>,
}

impl Search {
    #[inline]
    pub(crate) fn new(hash: u64) -> Self {
        Self { last: EntryId { hash, serial: 0 }, offset: None }
    }

    /// Compares the entries that this search has not seen, until one has the key or none is left.
    #[inline]
    pub(crate) fn scan<S: Indexed, G: Deref<Target = S>>(
        &mut self,
        mut lock: impl FnMut() -> G,
        unlock: impl Fn(G),
        has_key: impl Fn(&S::Candidate) -> bool,
    ) -> Scan<G, S::Candidate> {
        loop {
            let guard = lock();
            let Some((offset, _, node)) = guard.index().after(self.last, self.offset) else {
                return Scan::End(guard);
            };
            self.last = node.id;
            self.offset = Some(offset);
            let candidate = S::candidate(&node.value);
            unlock(guard);
            if has_key(&candidate) {
                return Scan::Match(candidate);
            }
        }
    }

    /// Returns the guard, and the position of the entry that has the key now. No user code runs after the last `lock`.
    ///
    /// `lock` is passed `true` if it is called to confirm a match. After that, the result is never `None` without
    /// another call.
    #[inline]
    pub(crate) fn find<S: Indexed, G: Deref<Target = S>>(
        mut self,
        mut lock: impl FnMut(bool) -> G,
        unlock: impl Fn(G),
        has_key: impl Fn(&S::Candidate) -> bool,
    ) -> (G, Option<usize>) {
        loop {
            match self.scan(|| lock(false), &unlock, &has_key) {
                Scan::End(guard) => return (guard, None),
                // This may be the last reference to the key.
                Scan::Match(candidate) => drop(candidate),
            }
            let guard = lock(true);
            match guard.index().position(self.last) {
                None => unlock(guard),
                found => return (guard, found),
            }
        }
    }
}
