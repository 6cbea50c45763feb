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

mod buckets;
#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;

use core::ops::{Deref, Index, IndexMut};
use core::{iter, mem};

use self::buckets::{BUCKETS_MIN, Buckets, NONE};
use super::slots::Slots;

/// The index has at most this many buckets per entry, and so merges as many per removal.
const BUCKETS_PER_ENTRY_MAX: usize = 4;

/// Identifies an entry. Unlike a position, it is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) hash: u64,
    /// Later entries have larger serials. None has 0.
    pub(crate) serial: u64,
}

struct Node<T> {
    id: EntryId,
    /// The next newer node of the bucket.
    next: usize,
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

    /// Returns the nodes with a hash, from `first` to the end of its chain.
    #[inline(always)]
    fn walk(&self, mut first: usize, hash: u64) -> impl Iterator<Item = (usize, &Node<T>)> {
        iter::from_fn(move || {
            loop {
                let node = self.nodes.get(first)?;
                let at = mem::replace(&mut first, node.next);
                if node.id.hash == hash {
                    return Some((at, node));
                }
            }
        })
    }

    /// Returns the positions of the entries with a hash, oldest first.
    #[inline(always)]
    pub(crate) fn with_hash(&self, hash: u64) -> impl Iterator<Item = usize> {
        self.walk(self.buckets.head(hash), hash).map(|(at, _)| at)
    }

    /// Returns the id of the entry at a position.
    pub(crate) fn id(&self, at: usize) -> EntryId {
        self.nodes[at].id
    }

    /// Returns an id that no entry has or will have.
    pub(crate) fn unused_id(&mut self, hash: u64) -> EntryId {
        self.last_serial += 1;
        EntryId { hash, serial: self.last_serial }
    }

    /// Returns the position of an entry, unless it was removed.
    pub(crate) fn position(&self, id: EntryId) -> Option<usize> {
        let mut nodes = self.walk(self.buckets.head(id.hash), id.hash);
        nodes.find(|(_, node)| node.id == id).map(|(at, _)| at)
    }

    /// Returns the position of the oldest value with a hash that `is_it` accepts.
    #[inline(always)]
    pub(crate) fn position_of(&self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<usize> {
        let mut nodes = self.walk(self.buckets.head(hash), hash);
        nodes.find(|(_, node)| is_it(&node.value)).map(|(at, _)| at)
    }

    /// Returns the oldest entry that has the hash of `id` and is newer. `at` is where `id` was last seen.
    fn after(&self, (id, at): (EntryId, usize)) -> Option<(EntryId, usize)> {
        let first = match self.nodes.get(at) {
            Some(node) if node.id == id => node.next,
            // The search has just begun, or its entry was removed.
            _ => self.buckets.head(id.hash),
        };
        self.walk(first, id.hash).map(|(at, node)| (node.id, at)).find(|(other, _)| *other > id)
    }

    /// Adds a value without checking for an equal key, and returns its position.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, value: T) -> usize {
        if self.len() >= self.buckets.len() {
            let chain = self.buckets.grow();
            self.link_all(chain);
        }
        let id = self.unused_id(hash);
        let at = self.nodes.insert_with(|| Node { id, next: NONE, value });
        // It is the newest entry, so it ends its chain.
        match self.buckets.head_mut(hash) {
            head if *head == NONE => *head = at,
            _ => *self.link_to(id) = at,
        }
        at
    }

    /// Removes a value, which the caller drops after it has unlocked.
    #[inline(always)]
    pub(crate) fn remove(&mut self, at: usize) -> T {
        let Node { id, next, .. } = self.nodes[at];
        match self.buckets.head_mut(id.hash) {
            head if *head == at => *head = next,
            _ => *self.link_to(id) = next,
        }
        if self.buckets.len() > BUCKETS_MIN {
            self.merge_buckets();
        }
        self.nodes.remove_with(at, |node| node.value)
    }

    /// Returns the oldest value with a hash that `is_it` accepts. A panic in `is_it` changes nothing.
    #[inline]
    pub(crate) fn find(&mut self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<&mut T> {
        self.get_mut(self.position_of(hash, is_it)?)
    }

    /// Removes the value that [`find`](Self::find) would return.
    #[inline]
    pub(crate) fn take(&mut self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<T> {
        Some(self.remove(self.position_of(hash, is_it)?))
    }

    /// Removes the buckets that the entries no longer need.
    #[inline]
    fn merge_buckets(&mut self) {
        while self.buckets.len() > BUCKETS_MIN.max(BUCKETS_PER_ENTRY_MAX * self.len()) {
            let chain = self.buckets.shrink();
            if chain != NONE {
                self.link_all(chain);
            }
        }
    }

    /// Returns the link that leads to the entry `id`, or would if that were in its chain.
    #[inline]
    fn link_to(&mut self, id: EntryId) -> &mut usize {
        let head = self.buckets.head_mut(id.hash);
        let mut before = NONE;
        let mut at = *head;
        while let Some(older) = self.nodes.get(at).filter(|node| node.id.serial < id.serial) {
            before = at;
            at = older.next;
        }
        if before == NONE { head } else { &mut self.nodes[before].next }
    }

    /// Puts the entries of a chain that is in no bucket into their buckets.
    #[inline(never)]
    fn link_all(&mut self, mut at: usize) {
        while let Some(&Node { id, next, .. }) = self.nodes.get(at) {
            self.nodes[at].next = mem::replace(self.link_to(id), at);
            at = next;
        }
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
    Match(EntryId, C),
    /// Every entry with the hash has been compared, which stays true while this guard is held.
    End(G),
}

/// A lookup of one key, which releases the lock for each comparison.
pub(crate) struct Search {
    /// The entry that was compared last, and its position at that time.
    last: (EntryId, usize),
}

impl Search {
    #[inline]
    pub(crate) fn new(hash: u64) -> Self {
        Self { last: (EntryId { hash, serial: 0 }, usize::MAX) }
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
            let Some((id, at)) = guard.index().after(self.last) else {
                return Scan::End(guard);
            };
            self.last = (id, at);
            let candidate = S::candidate(&guard.index()[at]);
            unlock(guard);
            if has_key(&candidate) {
                return Scan::Match(id, candidate);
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
                Scan::Match(_, candidate) => drop(candidate),
            }
            let guard = lock(true);
            match guard.index().position(self.last.0) {
                None => unlock(guard),
                found => return (guard, found),
            }
        }
    }
}
