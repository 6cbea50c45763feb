//! A hash table for use under a lock, where no method of a user's key may run.
//!
//! A key's `Hash`, `Eq`, `Clone` and `Drop` can panic, block, or call back into the table's owner. So the caller hashes
//! the key before it locks, a [`KeyIndex`] stores that hash, and removed values go back to the caller. A [`Search`]
//! compares keys while the lock is free.
//!
//! Entries are numbered in order of insertion, and a search visits those of its hash in that order. An entry that is
//! inserted during a comparison therefore comes later, and is not missed. A search changes nothing, so it can be
//! abandoned at any point.

mod chains;
#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;

use core::mem;
use core::ops::{Deref, Index, IndexMut};

use self::chains::Chains;
pub(crate) use self::chains::EntryId;

/// Values by the hashes of their keys. A value keeps its position until it is removed, or the index is compacted.
pub(crate) struct KeyIndex<T> {
    chains: Chains,
    values: Vec<Option<T>>,
}

impl<T> KeyIndex<T> {
    pub(crate) fn new() -> Self {
        Self { chains: Chains::new(), values: Vec::new() }
    }

    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.chains.len()
    }

    #[inline(always)]
    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        self.values.get(at)?.as_ref()
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        self.values.get_mut(at)?.as_mut()
    }

    /// Returns the positions and values of all entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        self.values.iter().enumerate().filter_map(|(at, value)| Some((at, value.as_ref()?)))
    }

    /// Returns the positions of the entries with a hash, oldest first.
    #[inline(always)]
    pub(crate) fn with_hash(&self, hash: u64) -> impl Iterator<Item = usize> {
        self.chains.with_hash(hash)
    }

    /// Returns the id of the entry at a position.
    pub(crate) fn id(&self, at: usize) -> EntryId {
        self.chains.id(at)
    }

    /// Returns an id that no entry has or will have.
    pub(crate) fn unused_id(&mut self, hash: u64) -> EntryId {
        self.chains.next_id(hash)
    }

    /// Returns the position of an entry, unless it was removed.
    pub(crate) fn position(&self, id: EntryId) -> Option<usize> {
        self.chains.position(id)
    }

    /// Adds a value without checking for an equal key, and returns its position.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, value: T) -> usize {
        let at = self.chains.insert(hash);
        match self.values.get_mut(at) {
            // The position is vacant, so no code for dropping a `T` is needed here.
            Some(vacant) => mem::forget(vacant.replace(value)),
            None => self.values.push(Some(value)),
        }
        at
    }

    /// Removes a value, which the caller drops after it has unlocked.
    #[inline(always)]
    pub(crate) fn remove(&mut self, at: usize) -> T {
        let value = self.values[at].take().unwrap_or_else(|| vacant());
        self.chains.remove(at);
        value
    }

    /// Returns the oldest value with a hash that `is_it` accepts. A panic in `is_it` changes nothing.
    #[inline]
    pub(crate) fn find(&mut self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<&mut T> {
        let at = self.with_hash(hash).find(|at| self.get(*at).is_some_and(&is_it))?;
        self.get_mut(at)
    }

    /// Removes the value that [`find`](Self::find) would return. It may [compact](Self::compact) the index, and does so
    /// earlier than [`is_sparse`](Self::is_sparse) suggests, because its callers have an index per stripe.
    #[inline]
    pub(crate) fn take(&mut self, hash: u64, is_it: impl Fn(&T) -> bool) -> Option<T> {
        let at = self.with_hash(hash).find(|at| is_it(&self[*at]))?;
        let value = self.remove(at);
        if self.values.len() > 8 * self.len().max(2) {
            self.compact();
        }
        Some(value)
    }

    /// Returns whether most of the memory, and of the time to iterate, is left over from a past peak.
    pub(crate) fn is_sparse(&self) -> bool {
        self.values.len() > 8 * self.len().max(64)
    }

    /// Frees unused memory. Positions change, but ids and searches stay valid.
    pub(crate) fn compact(&mut self) {
        self.values.retain(Option::is_some);
        self.values.shrink_to_fit();
        self.chains.compact();
    }
}

impl<T> Index<usize> for KeyIndex<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, at: usize) -> &T {
        self.get(at).unwrap_or_else(|| vacant())
    }
}

impl<T> IndexMut<usize> for KeyIndex<T> {
    #[inline(always)]
    fn index_mut(&mut self, at: usize) -> &mut T {
        self.get_mut(at).unwrap_or_else(|| vacant())
    }
}

#[cold]
fn vacant() -> ! {
    panic!("the index has no entry at this position")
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
            let Some((id, at)) = guard.index().chains.after(self.last) else {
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
