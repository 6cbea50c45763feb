//! How the queue frees the memory of a burst, which moves its entries.
//!
//! Only a [`ClaimId`] refers to an entry from outside the state. A busy queue always has some claims, so a compaction
//! does not wait for them to end, and records where they have moved.

use core::mem;

use super::State;
use crate::collections::sort::sort_by_rank;
use crate::patterns::claims::dues::Dues;
use crate::patterns::claims::entry::{ClaimId, Stage};
use crate::patterns::claims::ready::Ready;
use crate::store::key::Key;

impl<K: Key, T> State<K, T> {
    /// Compacts the entries if most are vacant and no item is ready.
    ///
    /// This takes time in proportion to the burst, so a worker does it when it finds no item, not when it finishes one.
    #[inline(always)]
    pub(super) fn shrink_if_idle(&mut self) {
        if self.ready.len() == 0 && self.entries.is_sparse() {
            self.compact();
        }
    }

    #[cold]
    fn compact(&mut self) {
        // The entries keep their order, so the new position of each is its rank.
        let old = Vec::from_iter(self.entries.iter().map(|(id, _)| id));
        let moved = |id: usize| old.partition_point(|other| *other < id);
        self.entries.compact();

        // Update the positions that the state stores.
        self.ready = Ready::default();
        for (at, place, id) in mem::take(&mut self.delayed) {
            self.delayed.insert((at, place, moved(id)));
        }
        for (id, rerun) in mem::take(&mut self.reruns) {
            self.reruns.insert(moved(id), rerun);
        }
        for id in self.buried.values_mut().chain(self.offers.values_mut()) {
            *id = moved(*id);
        }
        self.groups.shrink(moved);

        // List the claims under their new ids.
        self.dues = Dues::default();
        self.moved_claims = Vec::new();
        for (position, entry) in self.entries.iter() {
            let Stage::Claimed(claimed) = &entry.stage else { continue };
            let id = ClaimId { number: claimed.number, entry: position };
            self.moved_claims.push(id);
            if let Some(due) = claimed.due() {
                self.dues.push(due, id, claimed.worker);
            }
        }
        sort_by_rank(&mut self.moved_claims, |id| id.number);
    }

    /// Returns the id of a claim with the present position of its entry, or `None` if the claim has ended.
    #[inline(always)]
    pub(super) fn locate(&self, mut id: ClaimId) -> Option<ClaimId> {
        // The body runs at most once. Ending with the check lets the compiler drop the caller's own.
        while !self.is_at(id) {
            id.entry = self.moved_to(id.number)?;
        }
        Some(id)
    }

    #[cold]
    fn moved_to(&self, number: u64) -> Option<usize> {
        let found = self.moved_claims.binary_search_by_key(&number, |id| id.number).ok()?;
        let id = self.moved_claims[found];
        self.is_at(id).then_some(id.entry)
    }

    #[inline(always)]
    fn is_at(&self, id: ClaimId) -> bool {
        self.entries.get(id.entry).is_some_and(|entry| entry.has_claim(id))
    }
}
