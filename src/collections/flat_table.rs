//! A hash table with linear probing, whose lookups usually read one cache line.
//!
//! Like a [`KeyIndex`](super::key_index::KeyIndex), it stores hashes and runs no code of a key. Unlike it, it moves all
//! values when it is resized, so a large collection is split into many tables.

use core::mem;

use super::key_index::EntryId;

/// The capacity that a table keeps, so that a few values that come and go allocate nothing.
const KEPT: usize = 4;

/// With a value of two words, no slot spans two cache lines.
#[repr(align(32))]
struct Slot<T> {
    id: EntryId,
    value: T,
}

/// Values by id. Several can have one hash, whose upper half must be well mixed.
pub(crate) struct FlatTable<T> {
    /// Empty, or a power of two long and at most three quarters full. So every probe sequence ends at a vacant slot.
    slots: Box<[Option<Slot<T>>]>,
    len: usize,
}

impl<T> Default for FlatTable<T> {
    fn default() -> Self {
        Self { slots: Box::default(), len: 0 }
    }
}

impl<T> FlatTable<T> {
    #[inline(always)]
    fn mask(&self) -> usize {
        self.slots.len().wrapping_sub(1)
    }

    /// Returns the position at which the probe sequence of a hash starts.
    #[inline(always)]
    fn home(&self, hash: u64) -> usize {
        (hash >> 32) as usize & self.mask()
    }

    /// Returns the first slot in the probe sequence of a hash that `is_it` accepts, and its position.
    #[inline]
    fn probe(
        &self,
        hash: u64,
        mut is_it: impl FnMut(&Slot<T>) -> bool,
    ) -> Option<(usize, &Slot<T>)> {
        let mut at = self.home(hash);
        loop {
            let slot = self.slots.get(at)?.as_ref()?;
            if slot.id.hash == hash && is_it(slot) {
                return Some((at, slot));
            }
            at = (at + 1) & self.mask();
        }
    }

    /// Returns any value with a hash.
    #[inline]
    pub(crate) fn any_with_hash(&self, hash: u64) -> Option<&T> {
        Some(&self.probe(hash, |_| true)?.1.value)
    }

    /// Calls `visit` with each value that has a hash.
    pub(crate) fn each_with_hash(&self, hash: u64, mut visit: impl FnMut(EntryId, &T)) {
        self.probe(hash, |slot| {
            visit(slot.id, &slot.value);
            false
        });
    }

    pub(crate) fn get(&self, id: EntryId) -> Option<&T> {
        Some(&self.probe(id.hash, |slot| slot.id == id)?.1.value)
    }

    fn position(&self, id: EntryId) -> Option<usize> {
        Some(self.probe(id.hash, |slot| slot.id == id)?.0)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().flatten().map(|slot| &slot.value)
    }

    /// Adds a value under a new id.
    pub(crate) fn insert(&mut self, id: EntryId, value: T) {
        self.len += 1;
        if self.len > self.slots.len() / 4 * 3 {
            self.resize(KEPT.max(2 * self.slots.len()));
        }
        self.place(Slot { id, value });
    }

    /// Puts a value in the place of one with the same hash, and returns that one.
    ///
    /// # Panics
    ///
    /// If the table has no value with the id `former`.
    pub(crate) fn replace(&mut self, former: EntryId, id: EntryId, value: T) -> T {
        debug_assert_eq!(former.hash, id.hash);
        let replaced = self.position(former).and_then(|at| self.slots[at].as_mut());
        mem::replace(replaced.expect("the caller has found it"), Slot { id, value }).value
    }

    /// Removes a value, which the caller drops after it has unlocked.
    pub(crate) fn remove(&mut self, id: EntryId) -> Option<T> {
        let mut gap = self.position(id)?;
        let removed = self.slots[gap].take()?;
        self.len -= 1;

        // The gap would cut probe sequences short. So each later value whose sequence passes it moves there, and leaves a
        // new gap.
        let mask = self.mask();
        let mut at = (gap + 1) & mask;
        while let Some(slot) = &self.slots[at] {
            let from_home = at.wrapping_sub(self.home(slot.id.hash)) & mask;
            let from_gap = at.wrapping_sub(gap) & mask;
            if from_home >= from_gap {
                self.slots.swap(gap, at);
                gap = at;
            }
            at = (at + 1) & mask;
        }

        if self.len < self.slots.len() / 8 {
            self.resize(KEPT.max(self.slots.len() / 4));
        }
        Some(removed.value)
    }

    /// Frees the slots that the values do not need.
    pub(crate) fn shrink_to_fit(&mut self) {
        let capacity = (self.len.div_ceil(3) * 4).next_power_of_two();
        if self.len == 0 {
            self.slots = Box::default();
        } else if capacity < self.slots.len() {
            self.resize(capacity);
        }
    }

    #[cold]
    fn resize(&mut self, capacity: usize) {
        let mut slots = Vec::with_capacity(capacity);
        slots.resize_with(capacity, || None);
        for slot in mem::replace(&mut self.slots, slots.into()).into_iter().flatten() {
            self.place(slot);
        }
    }

    /// Stores a slot at the end of its probe sequence.
    fn place(&mut self, slot: Slot<T>) {
        let mut at = self.home(slot.id.hash);
        while self.slots[at].is_some() {
            at = (at + 1) & self.mask();
        }
        self.slots[at] = Some(slot);
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn random_changes_agree_with_a_list_and_keep_the_table_dense() {
        for seed in 0..20 {
            let mut random = fastrand::Rng::with_seed(seed);
            // Few hashes make long runs, and the largest one makes a run that wraps around.
            let mut hashes = Vec::from_iter((0..1 << (seed % 10)).map(|_| random.u64(..)));
            hashes.push(u64::MAX);
            let mut table = FlatTable::default();
            let mut ids = Vec::new();
            let mut serial = 0;
            for target in [300, 100, 200, 10, 40, 0, 3] {
                while ids.len() != target {
                    serial += 1;
                    if ids.len() < target {
                        let id = EntryId { hash: hashes[random.usize(..hashes.len())], serial };
                        table.insert(id, serial);
                        ids.push(id);
                    } else {
                        let id = ids.swap_remove(random.usize(..ids.len()));
                        assert_eq!(table.remove(id), Some(id.serial));
                        assert_eq!(table.remove(id), None);
                    }
                    assert!(table.slots.len() <= KEPT.max(8 * ids.len()));
                }
                if random.bool() {
                    table.shrink_to_fit();
                    assert!(table.slots.len() <= 4 * ids.len());
                }
                assert!(ids.iter().all(|id| table.get(*id) == Some(&id.serial)));
                assert_eq!(table.values().count(), ids.len());
                for &hash in &hashes {
                    let mut count = 0;
                    table.each_with_hash(hash, |_, _| count += 1);
                    assert_eq!(count, ids.iter().filter(|id| id.hash == hash).count());
                    assert_eq!(table.any_with_hash(hash).is_some(), count > 0);
                }
            }
        }
    }
}
