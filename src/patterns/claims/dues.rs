//! The current claims, ordered by when their leases must be checked.
//!
//! Ending or rescheduling a claim leaves a stale element in the heap, which is rebuilt when half of it is stale.

use core::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use super::claimed::Claimed;
use super::entry::{ClaimId, Entry, Stage};
use crate::collections::key_index::KeyIndex;
use crate::store::key::Key;

/// Stale elements that are always tolerated, so that a small heap is not rebuilt all the time.
const STALE_MIN: usize = 64;

#[derive(Default)]
pub(super) struct Dues {
    heap: BinaryHeap<Reverse<(u64, ClaimId)>>,
    /// Claims by worker number, some of them over. Maintaining this would slow down every claim, so it is built when a
    /// worker is ended, and dropped when it outgrows the heap. Ending n workers then costs one scan instead of n.
    by_worker: Option<BTreeSet<(u64, ClaimId)>>,
}

/// Returns the claim of a heap element, unless the element is stale.
fn current<K: Key, T>(
    entries: &KeyIndex<Entry<K, T>>,
    (due, id): (u64, ClaimId),
) -> Option<&Claimed<K>> {
    match &entries.get(id.entry)?.stage {
        Stage::Claimed(claimed) if claimed.number == id.number && claimed.due() == Some(due) => {
            Some(claimed)
        }
        _ => None,
    }
}

impl Dues {
    #[inline(always)]
    pub(super) fn push(&mut self, due: u64, id: ClaimId, worker: u64) {
        self.heap.push(Reverse((due, id)));
        if self.by_worker.is_some() {
            self.index(worker, id);
        }
    }

    #[cold]
    #[inline]
    fn index(&mut self, worker: u64, id: ClaimId) {
        match &mut self.by_worker {
            Some(index) if index.len() < 2 * self.heap.len() => _ = index.insert((worker, id)),
            index => *index = None,
        }
    }

    /// Rebuilds the heap if it is much larger than the number of `claims`.
    #[inline]
    pub(super) fn clean<K: Key, T>(&mut self, entries: &KeyIndex<Entry<K, T>>, claims: usize) {
        if self.heap.len() > 2 * claims + STALE_MIN {
            self.heap.retain(|Reverse(due)| current(entries, *due).is_some());
        }
    }

    /// Returns the first claim that is due by `limit`, and when it is due.
    #[inline(always)]
    pub(super) fn first<K: Key, T>(
        &mut self,
        entries: &KeyIndex<Entry<K, T>>,
        limit: u64,
    ) -> Option<(u64, ClaimId)> {
        loop {
            let &Reverse(first) = self.heap.peek().filter(|Reverse((due, _))| *due <= limit)?;
            if current(entries, first).is_some() {
                return Some(first);
            }
            self.heap.pop();
        }
    }

    /// Returns the claims of a worker. Some of them may be over.
    pub(super) fn of_worker<K: Key, T>(
        &mut self,
        entries: &KeyIndex<Entry<K, T>>,
        worker: u64,
    ) -> Vec<ClaimId> {
        let index = self.by_worker.get_or_insert_with(|| {
            let dues = self.heap.iter();
            dues.filter_map(|Reverse(due)| Some((current(entries, *due)?.worker, due.1))).collect()
        });
        index
            .range((worker, ClaimId::NONE)..(worker + 1, ClaimId::NONE))
            .map(|(_, id)| *id)
            .collect()
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    impl Dues {
        pub(in crate::patterns::claims) fn is_compact(&self) -> bool {
            self.heap.len() <= STALE_MIN
        }
    }

    #[test]
    fn finished_claims_leave_little_behind() {
        let (mut dues, entries) = (Dues::default(), KeyIndex::<Entry<u64, ()>>::new());
        assert!(dues.of_worker(&entries, 1).is_empty());
        for number in 1..1_000 {
            dues.push(number, ClaimId { number, entry: 0 }, 2);
            dues.clean(&entries, 0);
            assert!(dues.heap.len() <= STALE_MIN);
        }
        assert!(dues.by_worker.is_none());
        // Many claims end at once, so the heap is far above its limit.
        (0..1_000).for_each(|number| dues.push(number, ClaimId { number, entry: 0 }, 2));
        dues.clean(&entries, 0);
        assert!(dues.heap.is_empty());
    }
}
