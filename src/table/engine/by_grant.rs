//! Checking, renewing and releasing by a [`Grant`](crate::table::Grant).
//!
//! A grant has no pointer to its slot, so a peek searches the page for its identity. That decides only for a valid
//! lease. Everything else takes the slow paths of [`hold`](super::hold).

use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::stripes::{Counter, Peek};
use crate::error::{Lost, RenewError};
use crate::key::Key;
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::handle::GrantId;
use crate::table::store::page::Page;
use crate::table::store::slot::Slot;
use crate::table::store::word::{DEADLINE_MAX, Word};

/// A lease that appears to be valid. A CAS or a second load of its word must confirm that (invariant P4).
struct PeekedLease<'a, K> {
    peek: Peek<'a>,
    page: &'a Page<K>,
    slot: &'a Slot<K>,
    word: Word,
    /// The page's time.
    time: u64,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    #[inline]
    pub(crate) fn check_by_grant(&self, id: GrantId) -> Result<(), Lost> {
        if self.peek_lease(id).is_some_and(|lease| lease.slot.is_still(lease.word)) {
            return Ok(());
        }
        self.check_slow(id, None).map(drop)
    }

    #[inline]
    pub(crate) fn renew_by_grant(&self, id: GrantId, term: Duration) -> Result<(), RenewError> {
        let ticks = self.rate.ticks_floor(term);
        if ticks.wrapping_sub(1) < self.renewal_gate && self.renew_peeked(id, ticks).is_some() {
            return Ok(());
        }
        self.renew_checked(id, term, None)
    }

    #[inline]
    pub(crate) fn release_by_grant(&self, id: GrantId) -> Result<(), Lost> {
        self.release_peeked(id).map_or_else(|| self.release_slow(id, None), Ok)
    }

    /// Finds the lease of a grant without a pin, if it is valid and not being revoked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn peek_lease(&self, id: GrantId) -> Option<PeekedLease<'_, K>> {
        let page = self.peek(id.hash);
        // Read here, the clock overlaps with the cache miss on the page.
        let now = self.clock.now();
        let peek = page.begin_peek(&self.stripes)?;
        let (slot, word) = page.peek_identity(id.hash, id.identity())?;
        // The time of a draft is after every deadline (invariant P7).
        let time = page.time(now);
        let is_valid = word.stamp() == id.stamp() && word.is_held_at(time);
        // If a copy of the page has missed the holder, the slow path adds it.
        (is_valid && slot.is_holder_recorded(word)).then_some(PeekedLease {
            peek,
            page,
            slot,
            word,
            time,
        })
    }

    /// Renews a lease without a pin. Returns `None` if the slow path must decide.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn renew_peeked(&self, id: GrantId, ticks: u64) -> Option<()> {
        let PeekedLease { peek, page, slot, word, time } = self.peek_lease(id)?;
        // Both are below 2^63.
        let deadline = time + ticks;
        let is_renewed = if deadline <= word.tick() {
            // A renewal never shortens a lease, so there is nothing to store.
            slot.is_still(word)
        } else if deadline <= DEADLINE_MAX {
            page.raise_top(deadline);
            slot.transition(word, word.renewed(deadline)).is_ok()
        } else {
            // The page is too old for this deadline.
            false
        };
        is_renewed.then(|| peek.count(Counter::Renewal))
    }

    /// Releases a lease without a pin. Returns `None` if the slow path must decide.
    #[inline(always)]
    pub(super) fn release_peeked(&self, id: GrantId) -> Option<()> {
        // A report clones the key, which needs a pin. A subscription that begins after this sets the waited bit.
        if self.events.emits(EndCause::Released) {
            return None;
        }
        let PeekedLease { peek, slot, word, time, .. } = self.peek_lease(id)?;
        // A waited lease ends under the lock of the queues (invariant P14).
        let is_released = !word.is_waited() && slot.transition(word, word.released(time)).is_ok();
        is_released.then(|| peek.count(Counter::Release))
    }
}
