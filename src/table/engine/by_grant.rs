//! Checking, renewing and releasing by a [`Grant`](crate::table::Grant), and making a handle from one.
//!
//! A grant has no pointer to its slot, so a peek searches the page for its identity. That decides only for a valid
//! lease. Everything else takes the slow paths of a [handle](super::hold).

use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::stripes::{Counter, Peek};
use crate::error::{Lost, RenewError};
use crate::key::Key;
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::handle::{GrantId, Handle, NewGrant};
use crate::table::store::slot_ref::{SlotPtr, SlotRef};
use crate::table::store::word::State;

/// A lease that appears to be valid. A CAS or a second load of its word must confirm that (invariant P4).
struct PeekedLease<'a, K> {
    peek: Peek<'a>,
    found: SlotRef<'a, K>,
    /// The page's time.
    time: u64,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    #[inline]
    pub(crate) fn check_by_grant(&self, id: GrantId) -> Result<(), Lost> {
        if self.peek_lease(id).is_some_and(|lease| lease.found.slot.is_still(lease.found.word)) {
            return Ok(());
        }
        self.check_slow(id, None).map(drop)
    }

    #[inline]
    pub(crate) fn renew_by_grant(&self, id: GrantId, term: Duration) -> Result<(), RenewError> {
        let ticks = self.rate.ticks_floor(term);
        if self.passes_renewal_gate(ticks)
            && let Some(PeekedLease { peek, found, time }) = self.peek_lease(id)
            && self.renew_peeked(found, time, ticks, None, &peek)
        {
            return Ok(());
        }
        self.renew_checked(id, term, None)
    }

    #[inline]
    pub(crate) fn release_by_grant(&self, id: GrantId) -> Result<(), Lost> {
        self.release_peeked(id).map_or_else(|| self.release_slow(id, None), Ok)
    }

    /// Makes a handle for the lease of a grant, or returns why that lease has ended.
    pub(crate) fn handle_of(&self, id: GrantId) -> Result<Handle, Lost> {
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            self.check_slow(id, None)?;
            // The check does not return the slot, so search again.
            let found = self.shard(id.hash).find_identity(id.hash, id.identity(), &ctx);
            let SlotRef { page, index, word, .. } = found.ok_or(Lost::Gone)?;
            let is_live = matches!(word.state(), State::Held | State::Closing);
            if !is_live || word.stamp() != id.stamp() {
                // The lease has ended since the check, and the slot may have a later one. The next check returns the cause.
                continue;
            }
            // No later than the deadline, though the clock may have stepped back since (invariant P10).
            let time = page.time(now).min(word.tick());
            let won = NewGrant { granted: word.unwaited(), time };
            let known = (id.hash, id.identity());
            let is_reported = self.events.emits(EndCause::Released);
            return Ok(Handle::new(SlotPtr::new(page, index), known, id.holder, won, is_reported));
        }
    }

    /// Finds the lease of a grant without a pin, if it is valid and not being revoked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn peek_lease(&self, id: GrantId) -> Option<PeekedLease<'_, K>> {
        let page = self.guess_page(id.hash);
        // Read here, the clock overlaps with the cache miss on the page.
        let now = self.clock.now();
        let peek = self.begin_peek(page)?;
        let (index, slot, word) = page.peek_identity(id.hash, id.identity())?;
        // The time of a draft is after every deadline (invariant P7).
        let time = page.time(now);
        let is_valid = word.stamp() == id.stamp() && word.is_held_at(time);
        let found = SlotRef { page, slot, index, word };
        // If a copy of the page has missed the holder, the slow path adds it.
        (is_valid && slot.is_holder_recorded(word)).then_some(PeekedLease { peek, found, time })
    }

    /// Releases a lease without a pin. Returns `None` if the slow path must decide.
    #[inline(always)]
    pub(super) fn release_peeked(&self, id: GrantId) -> Option<()> {
        // A report clones the key, which needs a pin. A subscription that begins after this sets the waited bit.
        if self.events.emits(EndCause::Released) {
            return None;
        }
        let PeekedLease { peek, found, time } = self.peek_lease(id)?;
        let SlotRef { slot, word, .. } = found;
        // A waited lease ends under the lock of the queues (invariant P14).
        let is_released = !word.is_waited() && slot.transition(word, word.released(time)).is_ok();
        is_released.then(|| peek.count(Counter::Release))
    }
}
