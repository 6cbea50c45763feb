//! Renewing a lease.
//!
//! [`Word::renew`] decides every renewal, and one of two functions carries that out. Their callers differ only in how
//! they find the slot: by a [handle](super::hold), a [grant](super::by_grant) or a [key](super::by_key).
//!
//! - [`renew_peeked`](Engine::renew_peeked) extends a valid lease during a peek.
//! - [`renew_found`](Engine::renew_found) handles every case, under a pin.

use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::measures::{Measure, Measures};
use crate::counters::stripes::{Counter, Peek};
use crate::error::{Lost, RenewError};
use crate::key::Key;
use crate::mem::prefetch::prefetch;
use crate::table::engine::state::Engine;
use crate::table::store::handle::{GrantId, Handle};
use crate::table::store::slot_ref::SlotRef;
use crate::table::store::word::{DEADLINE_MAX, RenewStep, Word};

/// What a renewal does with the deadline, and whether the histograms sample it.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum RenewalKind {
    /// Keeps a deadline that is later than the new one.
    Extend,
    /// Also shortens the lease.
    SetTerm,
    /// Like `SetTerm`, but takes no sample.
    Adjust,
}

/// What a holder asks for.
#[derive(Clone, Copy)]
pub(super) struct Renewal {
    pub(super) kind: RenewalKind,
    /// The new term.
    pub(super) ticks: u64,
    /// The holder's margin, as in [`Engine::check_ahead`].
    pub(super) ahead: u64,
}

/// How an attempt to renew ended.
pub(super) enum RenewAttempt {
    /// The deadline has moved, and the lease has this word now.
    Renewed(Word),
    /// The lease is valid, and its deadline is right already.
    Unchanged,
    Failed(RenewError),
    /// Another thread has changed or frozen the word. The caller searches again.
    Again,
    /// The page's base is too old for the deadline. The caller replaces the page, and searches again.
    OutOfRange,
}

// ---- during a peek ---------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Moves the deadline to a term from now, unless it is later already.
    #[inline]
    pub(crate) fn renew(&self, handle: &Handle, term: Duration) -> Result<(), RenewError> {
        let ticks = self.rate.ticks_floor(term);
        if !self.passes_renewal_gate(ticks) {
            return self.renew_checked(handle.id, term, Some(handle));
        }
        let at = handle.at();
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        let (page, slot) = unsafe { at.get() };
        // Overlap the cache miss with the clock and the fence of the peek. A check gains nothing from this.
        prefetch(slot);
        let now = self.clock.now();
        if let Some(peek) = self.begin_peek(page) {
            let found = SlotRef { page, slot, index: at.index(), word: slot.word() };
            let is_own = found.word == handle.word() && handle.is_in(slot);
            if is_own && self.renew_peeked(found, page.time(now), ticks, Some(handle), &peek) {
                return Ok(());
            }
        }
        self.renew_slow(handle.id, ticks, Some(handle))
    }

    /// Returns `true` for a term that needs no further check. Very short and very long ones do.
    #[inline(always)]
    pub(super) fn passes_renewal_gate(&self, ticks: u64) -> bool {
        ticks.wrapping_sub(1) < self.renewal_gate
    }

    /// Extends the caller's lease to `ticks` after the page's `time`, and counts that. Returns `false` if a slow path
    /// must decide.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn renew_peeked(
        &self,
        found: SlotRef<'_, K>,
        time: u64,
        ticks: u64,
        handle: Option<&Handle>,
        peek: &Peek<'_>,
    ) -> bool {
        let SlotRef { page, slot, word, .. } = found;
        // Both are below 2^63.
        let deadline = time + ticks;
        // This fails in a page that is too old for the deadline, and in a draft (invariant P7).
        if !page.try_raise_top(deadline) {
            return false;
        }
        match word.renew(word.stamp(), time, deadline) {
            // The CAS validates the peek.
            RenewStep::Renew(next) if slot.transition(word, next).is_ok() => {
                if let Some(handle) = handle {
                    handle.note_renewal(next, time);
                }
                if let Some(measures) = self.stripes.measures() {
                    Self::sample_renewal(measures, word.tick() - time);
                }
            }
            // There is nothing to store, so a second load validates it (invariant P4).
            RenewStep::Unchanged if slot.is_still(word) => {}
            _ => return false,
        }
        peek.count(Counter::Renewal);
        true
    }

    /// Samples the ticks that a lease had left. Unlike [`Measures::add`], this is compiled into the program, which reaches
    /// its thread-locals in half as many instructions.
    #[inline(never)]
    fn sample_renewal(measures: &Measures, remaining: u64) {
        measures.add_inline(Measure::RenewalRemaining, remaining);
    }
}

// ---- in a protected page ---------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Checks a term, and renews under a pin.
    #[cold]
    #[inline(never)]
    pub(super) fn renew_checked(
        &self,
        id: GrantId,
        term: Duration,
        handle: Option<&Handle>,
    ) -> Result<(), RenewError> {
        self.renew_slow(id, self.renewal_ticks(term)?, handle)
    }

    /// Renews a lease that is not as its handle last saw it, or a grant that has no handle.
    ///
    /// This keeps the pinned path out of [`renew`](Self::renew), which is inlined.
    #[cold]
    #[inline(never)]
    pub(crate) fn renew_slow(
        &self,
        id: GrantId,
        ticks: u64,
        handle: Option<&Handle>,
    ) -> Result<(), RenewError> {
        self.renew_ahead(id, ticks, handle, 0)
    }

    /// Renews a lease that is still valid `ahead` ticks from now. That is the holder's margin, as in
    /// [`check_ahead`](Self::check_ahead).
    pub(crate) fn renew_ahead(
        &self,
        id: GrantId,
        ticks: u64,
        handle: Option<&Handle>,
        ahead: u64,
    ) -> Result<(), RenewError> {
        let renewal = Renewal { kind: RenewalKind::Extend, ticks, ahead };
        self.count_renewal(self.renew_pinned(id, renewal, handle))
    }

    /// Like [`renew_ahead`](Self::renew_ahead), but also shortens the lease. The term is cut to the longest one. The metrics
    /// do not count this.
    #[cfg(feature = "leases")]
    pub(crate) fn adjust_term(
        &self,
        handle: &Handle,
        ticks: u64,
        ahead: u64,
    ) -> Result<(), RenewError> {
        let ticks = ticks.min(self.limits.max_term);
        let renewal = Renewal { kind: RenewalKind::Adjust, ticks, ahead };
        self.renew_pinned(handle.local_id(), renewal, Some(handle))
    }

    #[inline]
    pub(super) fn count_renewal(&self, done: Result<(), RenewError>) -> Result<(), RenewError> {
        let counter = if done.is_ok() { Counter::Renewal } else { Counter::Stale };
        // A closing lease is still the caller's: its renewal is neither.
        if !matches!(done, Err(RenewError::Closing { .. })) {
            self.stripes.add(counter, 1);
        }
        done
    }

    /// Finds the lease of a grant under a pin, and renews it.
    fn renew_pinned(
        &self,
        id: GrantId,
        renewal: Renewal,
        handle: Option<&Handle>,
    ) -> Result<(), RenewError> {
        let pinned = self.pin();
        let shard = self.shard(id.hash);
        loop {
            let ctx = self.ctx(self.clock.now(), &pinned);
            let found = shard.find_identity(id.hash, id.identity(), &ctx).ok_or(Lost::Gone)?;
            let time = found.page.time(ctx.now);
            match self.renew_found(&found, id.stamp(), renewal, time) {
                RenewAttempt::Renewed(word) => {
                    Self::record_holder_late(found.slot, word, id);
                    if let Some(handle) = handle {
                        handle.follow(&found, word, time);
                    }
                    return Ok(());
                }
                RenewAttempt::Unchanged => return Ok(()),
                RenewAttempt::Failed(error) => return Err(error),
                RenewAttempt::Again => {}
                RenewAttempt::OutOfRange => shard.replace_page(found.page, &ctx),
            }
        }
    }

    /// Makes one attempt to renew the lease of `stamp`, at the page's `time`. The caller protects the page.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn renew_found(
        &self,
        found: &SlotRef<'_, K>,
        stamp: u64,
        renewal: Renewal,
        time: u64,
    ) -> RenewAttempt {
        let &SlotRef { page, slot, word, .. } = found;
        let Renewal { kind, ticks, ahead } = renewal;
        let deadline = time.saturating_add(ticks);
        if deadline > DEADLINE_MAX {
            return RenewAttempt::OutOfRange;
        }
        let then = time.saturating_add(ahead);
        match word.renew(stamp, then, deadline) {
            RenewStep::Unchanged if kind == RenewalKind::Extend || deadline == word.tick() => {
                RenewAttempt::Unchanged
            }
            RenewStep::Renew(_) | RenewStep::Unchanged => {
                let next = word.renewed(deadline);
                page.raise_top(deadline);
                if slot.transition(word, next).is_err() {
                    return RenewAttempt::Again;
                }
                // The sweeper finds a later deadline by itself.
                if deadline < word.tick() {
                    self.schedule_expiration(page, deadline);
                }
                if kind != RenewalKind::Adjust {
                    self.stripes.measure(Measure::RenewalRemaining, || word.tick() - then);
                }
                RenewAttempt::Renewed(next)
            }
            // The word records the expiry before the caller learns of it, as in `check_ahead`.
            RenewStep::Expire(next) if slot.transition(word, next).is_err() => RenewAttempt::Again,
            RenewStep::Expire(_) | RenewStep::Expired => RenewAttempt::Failed(Lost::Expired.into()),
            RenewStep::Closing => {
                let remaining = self.rate.duration_floor(word.tick() - then);
                RenewAttempt::Failed(RenewError::Closing { remaining })
            }
            RenewStep::Lost => RenewAttempt::Failed(Self::lost_reason(slot, word, stamp).into()),
            RenewStep::Frozen => RenewAttempt::Again,
        }
    }
}
