//! What a holder does with its lease: check, renew, release.
//!
//! A [`Handle`] knows the slot of its lease, and the word that it last saw there. Each operation has two paths:
//!
//! - *Fast, as a peek*: if the slot still has that word, under the identity of the grant, the lease is unchanged.
//!   The operation works on the slot directly. Page memory stays mapped as long as the table, so a stale handle finds
//!   another word or another identity, and never freed memory.
//! - *Slow, under a pin*: otherwise the operation searches for the identity of the grant, decides by the word that it
//!   finds, and stores the new slot and word in the handle. This happens if the lease is over, if its page was
//!   replaced, if it was renewed or closed through another handle, and if others wait for the resource.
//!
//! See "Handles that know their word" in `docs/internals/protocol.md`.

use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::measures::Measure;
use crate::counters::stripes::Counter;
use crate::error::{Lost, RenewError};
use crate::key::Key;
use crate::mem::prefetch::prefetch;
use crate::sync::pin::Pinned;
use crate::sync::std_atomic::Ordering;
use crate::table::engine::by_key::LaterDeadline;
use crate::table::engine::hand_over::HandOverFrom;
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::handle::{GrantId, Handle, Valid};
use crate::table::store::page::Page;
use crate::table::store::slot::{self, Slot};
use crate::table::store::slot_ref::{SlotPtr, SlotRef};
use crate::table::store::word::{Cause, DEADLINE_MAX, RenewStep, State, Word};

// ---- the fast paths --------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns the page and the slot in which the lease was last seen.
    #[inline(always)]
    fn deref<'a>(&'a self, handle: &Handle) -> (&'a Page<K>, &'a Slot<K>) {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        unsafe { handle.at().get() }
    }

    /// Returns how long the lease is still valid, or why it is over.
    #[inline(always)]
    pub(crate) fn check(&self, handle: &Handle) -> Result<Valid, Lost> {
        self.check_fast(handle).map_or_else(|| self.check_slow(handle.id, Some(handle)), Ok)
    }

    /// Checks a lease in the slot in which its handle last saw it. Returns `None` if that is not enough: the lease is
    /// over, or it has moved or changed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn check_fast(&self, handle: &Handle) -> Option<Valid> {
        let (page, slot) = self.deref(handle);
        // In this order, as a renewal after the reading of the clock would leave more than a term.
        let expected = handle.word();
        let now = self.clock.now();
        let _peek = page.begin_peek(&self.stripes)?;
        let word = slot.word();
        // A check does not depend on whether others wait for the resource.
        if word.unwaited() == expected && handle.is_in(slot) {
            let time = page.time(now);
            // The handle's word is `Held` or `Closing`, so the deadline decides. The second look at the word shows that
            // the time belongs to this life of the page (invariant P4).
            if time < word.tick() && slot.is_still(word) {
                let closing = word.state() == State::Closing;
                return Some(Valid { remaining: word.tick() - time, closing });
            }
        }
        None
    }

    /// Moves the deadline to a term from now, unless it is later already.
    #[inline]
    pub(crate) fn renew(&self, handle: &Handle, term: Duration) -> Result<(), RenewError> {
        let ticks = self.rate.ticks_floor(term);
        if ticks.wrapping_sub(1) >= self.renewal_gate {
            return self.renew_checked(handle.id, term, Some(handle));
        }
        let (page, slot) = self.deref(handle);
        // Overlap the cache miss with the clock and the fence of the peek. A check gains nothing from this.
        prefetch(slot);
        let now = self.clock.now();
        let Some(peek) = page.begin_peek(&self.stripes) else {
            return self.renew_slow(handle.id, ticks, Some(handle));
        };
        let word = slot.word();
        if word == handle.word() && handle.is_in(slot) {
            let time = page.time(now);
            if word.is_held_at(time) {
                // Both are below 2^63.
                let deadline = time + ticks;
                let done = if deadline <= word.tick() {
                    // There is nothing to store: a second look replaces the exchange (invariant P4).
                    slot.is_still(word)
                } else {
                    deadline <= DEADLINE_MAX && {
                        page.raise_top(deadline);
                        handle.renew(slot, word, time, deadline)
                    }
                };
                if done {
                    peek.count(Counter::Renewal);
                    return Ok(());
                }
            }
        }
        drop(peek);
        self.renew_slow(handle.id, ticks, Some(handle))
    }

    /// Ends the lease. Returns an error if it was over already.
    ///
    /// The fast path does not read the clock: if the exchange from the lease's own word succeeds, no other holder was
    /// granted the resource meanwhile.
    #[inline(always)]
    pub(crate) fn release(&self, handle: &Handle) -> Result<(), Lost> {
        self.release_as(handle, Handle::id)
    }

    /// Like [`release`](Self::release). `id` returns the grant's identity in this table.
    #[inline(always)]
    pub(crate) fn release_as(
        &self,
        handle: &Handle,
        id: impl FnOnce(&Handle) -> GrantId,
    ) -> Result<(), Lost> {
        if self.release_fast(handle) {
            return Ok(());
        }
        self.release_changed(id(handle), (handle.at(), handle.word()))
    }

    /// Releases a lease that is not as its handle last saw it. If only its page was replaced, that needs no pin.
    #[cold]
    #[inline(never)]
    fn release_changed(&self, id: GrantId, (at, word): (SlotPtr<K>, Word)) -> Result<(), Lost> {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        let (_, slot) = unsafe { at.get() };
        // Only a hint. A lease that is still in its slot has waiters or is reported, and the search would be in vain.
        let has_moved = slot.word().unwaited() != word;
        if has_moved && self.release_peeked(id).is_some() {
            return Ok(());
        }
        self.release_slow(id, Some((at, word)))
    }

    /// Releases a lease in the slot in which its handle last saw it. Returns `false` if the slow path must decide.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_fast(&self, handle: &Handle) -> bool {
        let (page, slot) = self.deref(handle);
        let Some(peek) = page.begin_peek(&self.stripes) else { return false };
        let word = handle.word();
        // Relaxed: it only says how recently the resource was used; `Handle::word` has acquired it.
        let since = handle.since.load(Ordering::Relaxed);
        let released = word.released(since);
        // If another thread updates the handle meanwhile, the slot and the word may be of two pages. A copy of the
        // lease in a draft could then have this very word, and must not be changed: `is_of_life` rejects drafts
        // (invariants P4 and P7).
        let is_released = slot.word() == word
            && handle.is_in(slot)
            && page.is_of_life(since)
            // The time of the last use is not after the deadline (invariant P10). One comparison of the words shows it,
            // as the tick has their highest bits, and `Vacant` is below `Held`. A lease whose end is reported has a
            // time after every deadline here, and so takes the slow path.
            && released.bits() < word.bits()
            && slot.transition(word, released).is_ok();
        if is_released {
            peek.count(Counter::Release);
        }
        is_released
    }

    /// Returns the time until the deadline, or zero if the lease is over.
    pub(crate) fn remaining(&self, handle: &Handle) -> Duration {
        let ticks = self.check(handle).map_or(0, |valid| valid.remaining);
        self.rate.duration_floor(ticks)
    }
}

// ---- the slow paths --------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Checks a lease that is not as its handle last saw it, or a grant that has no handle.
    #[cold]
    #[inline(never)]
    pub(crate) fn check_slow(&self, id: GrantId, handle: Option<&Handle>) -> Result<Valid, Lost> {
        self.check_ahead(id, handle, 0)
    }

    /// Checks a lease as of `ahead` ticks from now.
    ///
    /// `ahead` is the holder's margin: a [`Lease`](crate::Lease) ends for its holder that many ticks before its
    /// deadline in the table. For leases of the table itself it is 0. A lease that is over by then is marked as expired
    /// now, so that it cannot be renewed any more. Other holders are granted the resource after the deadline, as
    /// always.
    pub(crate) fn check_ahead(
        &self,
        id: GrantId,
        handle: Option<&Handle>,
        ahead: u64,
    ) -> Result<Valid, Lost> {
        let (identity, stamp) = (id.identity(), id.stamp());
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let found =
                self.shard(id.hash).find_identity(id.hash, identity, &ctx).ok_or(Lost::Gone)?;
            let SlotRef { page, index, word, .. } = found;
            let time = page.time(now);
            // A check decides as a renewal does that moves no deadline.
            let then = time.saturating_add(ahead);
            match word.renew(stamp, then, 0) {
                // The page is being replaced: search again.
                RenewStep::Frozen => {}
                // The deadline has passed. The word records it before the caller learns of it, so that the lease stays
                // lost if the clock steps back. If another thread has changed the word, decide again.
                RenewStep::Expire(next) => {
                    if page.slot(index).transition(word, next).is_ok() {
                        return Err(Lost::Expired);
                    }
                }
                RenewStep::Expired => return Err(Lost::Expired),
                RenewStep::Lost => return Err(Self::lost_reason(page.slot(index), word, stamp)),
                // The lease is valid.
                RenewStep::Renew(_) | RenewStep::Unchanged | RenewStep::Closing => {
                    Self::record_holder_late(page.slot(index), word, id);
                    if let Some(handle) = handle {
                        handle.follow(&found, word, time);
                    }
                    let closing = word.state() == State::Closing;
                    return Ok(Valid { remaining: word.tick() - then, closing });
                }
            }
        }
    }

    /// Returns for how many ticks a lease keeps others from its resource, valid or not. 0: another holder can be
    /// granted the resource now, or was.
    pub(crate) fn excludes_for(&self, id: GrantId) -> u64 {
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let found = self.shard(id.hash).find_identity(id.hash, id.identity(), &ctx);
            let Some(SlotRef { page, word, .. }) = found else { return 0 };
            if word.stamp() != id.stamp() || !word.is_leased() {
                return 0;
            }
            // The page is being replaced, and the lease may be renewed in the copy: search again.
            if !word.is_frozen() {
                // The resource can be taken over from the tick after the deadline on.
                return (word.tick() + 1).saturating_sub(page.time(now));
            }
        }
    }

    /// Checks a term, and renews under a pin. The gate rejects very short and very long terms, and all terms if the
    /// table measures how much time is left at renewals, which the slow path does.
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
        self.count_renewal(self.try_renew::<true>(id, ticks, LaterDeadline::Keep, handle, ahead))
    }

    /// Like [`renew_ahead`](Self::renew_ahead), but also shortens the lease. The term is cut to the longest one. The metrics
    /// do not count this.
    pub(crate) fn set_term(
        &self,
        handle: &Handle,
        ticks: u64,
        ahead: u64,
    ) -> Result<(), RenewError> {
        let ticks = ticks.min(self.limits.max_term);
        let id = handle.local_id();
        self.try_renew::<false>(id, ticks, LaterDeadline::Replace, Some(handle), ahead)
    }

    /// Returns whether requests are queued for the resource of a lease.
    pub(crate) fn has_waiters(&self, id: GrantId) -> bool {
        let pinned = self.pin();
        let ctx = self.ctx(self.clock.now(), &pinned);
        let shard = self.shard(id.hash);
        let found = shard.find_identity(id.hash, id.identity(), &ctx);
        // The flag outlasts the waiters, but saves most leases the lock.
        found.is_some_and(|found| found.word.is_waited())
            && shard.queues.lock().len_of(id.identity()) > 0
    }

    pub(crate) fn count_renewal(&self, done: Result<(), RenewError>) -> Result<(), RenewError> {
        let counter = if done.is_ok() { Counter::Renewal } else { Counter::Stale };
        // A closing lease is still the caller's: its renewal is neither.
        if !matches!(done, Err(RenewError::Closing { .. })) {
            self.stripes.add(counter, 1);
        }
        done
    }

    /// Renews a lease for `ticks` from now.
    fn try_renew<const MEASURED: bool>(
        &self,
        id: GrantId,
        ticks: u64,
        later: LaterDeadline,
        handle: Option<&Handle>,
        ahead: u64,
    ) -> Result<(), RenewError> {
        let (identity, stamp) = (id.identity(), id.stamp());
        let pinned = self.pin();
        let shard = self.shard(id.hash);
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let found = shard.find_identity(id.hash, identity, &ctx).ok_or(Lost::Gone)?;
            let SlotRef { page, index, word, .. } = found;
            let slot = page.slot(index);
            let time = page.time(now);
            let deadline = time.saturating_add(ticks);
            if deadline > DEADLINE_MAX {
                // The page's base is too old for this deadline: go on in its successor.
                shard.replace_page(page, &ctx);
                continue;
            }
            // Wherever an exchange fails, another thread has changed the word: search and decide again.
            let then = time.saturating_add(ahead);
            match word.renew(stamp, then, deadline) {
                RenewStep::Unchanged if later == LaterDeadline::Keep || deadline == word.tick() => {
                    return Ok(());
                }
                RenewStep::Renew(_) | RenewStep::Unchanged => {
                    let next = word.renewed(deadline);
                    page.raise_top(deadline);
                    if slot.transition(word, next).is_ok() {
                        if deadline < word.tick() {
                            self.schedule_expiration(page, deadline);
                        }
                        if MEASURED {
                            self.stripes.measure(Measure::RenewalRemaining, || word.tick() - then);
                        }
                        Self::record_holder_late(slot, word, id);
                        if let Some(handle) = handle {
                            handle.follow(&found, next, time);
                        }
                        return Ok(());
                    }
                }
                // The word records the end before the caller learns of it, as in `check_ahead`.
                RenewStep::Expire(next) => {
                    if slot.transition(word, next).is_ok() {
                        return Err(Lost::Expired.into());
                    }
                }
                RenewStep::Expired => return Err(Lost::Expired.into()),
                RenewStep::Closing => {
                    let remaining = self.rate.duration_floor(word.tick() - then);
                    return Err(RenewError::Closing { remaining });
                }
                RenewStep::Lost => return Err(Self::lost_reason(slot, word, stamp).into()),
                RenewStep::Frozen => {}
            }
        }
    }

    /// Releases a lease that is not as its handle last saw it, that others wait for, or whose end is reported; or a
    /// grant that has no handle. `last_seen` is where the handle has seen the lease, and its word there.
    #[cold]
    #[inline(never)]
    pub(crate) fn release_slow(
        &self,
        id: GrantId,
        last_seen: Option<(SlotPtr<K>, Word)>,
    ) -> Result<(), Lost> {
        let done = self.try_release(id, last_seen);
        match done {
            Ok(()) => self.stripes.add(Counter::Release, 1),
            Err(_) => self.stripes.add(Counter::Stale, 1),
        }
        done
    }

    /// Returns the slot of a lease that has changed in one way only since its handle saw it: others wait for it now.
    /// This saves the search before a hand-over.
    fn find_newly_waited<'g>(
        &'g self,
        identity: u64,
        (at, word): (SlotPtr<K>, Word),
        pinned: &'g Pinned,
    ) -> Option<SlotRef<'g, K>> {
        // SAFETY: handles are used with the table that made them, which `self` keeps.
        let (page, slot) = unsafe { at.get() };
        let word = word.waited();
        // If the word was the same before and after the page was found open, the page was in use in between. It is
        // retired only after the word is frozen, so the first load confirms the protection.
        pinned.protect(page);
        let is_here = slot.word_for_visit() == word
            && slot.identity() == identity
            && page.is_open()
            && slot.is_still(word);
        is_here.then(|| SlotRef { page, slot, index: at.index(), word })
    }

    fn try_release(&self, id: GrantId, last_seen: Option<(SlotPtr<K>, Word)>) -> Result<(), Lost> {
        let (identity, stamp) = (id.identity(), id.stamp());
        let shard = self.shard(id.hash);
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            let found = last_seen.and_then(|at| self.find_newly_waited(identity, at, &pinned));
            let found = found.or_else(|| shard.find_identity(id.hash, identity, &ctx));
            let found = found.ok_or(Lost::Gone)?;
            let SlotRef { page, index, word, .. } = found;
            let slot = page.slot(index);
            if word.stamp() != stamp || !word.is_leased() {
                return Err(Self::lost_reason(slot, word, stamp));
            }
            // The holder was refused a renewal, or found the lease lost: it ends as expired, not as released.
            let expired = word.state() == State::Expired;
            let cause = if expired { Cause::Expired } else { Cause::Released };
            if word.is_waited() {
                // The lease goes to the first waiter. Borrowed, not moved: a move would have to wait for the stores
                // that make the value.
                if let Ok(handed_over) =
                    &mut shard.hand_over(&found, HandOverFrom::Lease(cause), &ctx)
                {
                    let done = self.result_of_release(expired);
                    handed_over.emit(&ctx);
                    return done;
                }
                continue;
            }
            // Before the exchange, as cloning the key may panic.
            let report = ctx.report(page, index, word, EndCause::of(cause));
            let since = page.time(now).min(word.tick());
            if slot.transition(word, word.vacated(since, cause)).is_ok() {
                if let Some(ended) = report {
                    self.events.emit(ended, now, &pinned);
                }
                return self.result_of_release(expired);
            }
        }
    }

    /// Returns the result of a release that has ended its lease. If the lease had expired, counts that.
    fn result_of_release(&self, expired: bool) -> Result<(), Lost> {
        if expired {
            self.stripes.add(Counter::Expiration, 1);
            return Err(Lost::Expired);
        }
        Ok(())
    }

    /// Stores the holder of the lease, if the copy of its page has missed that. Any handle of the lease may do this.
    pub(crate) fn record_holder_late(slot: &Slot<K>, word: Word, id: GrantId) {
        if !slot.is_holder_recorded(word) {
            slot.record_holder_in_copy(id.stamp(), id.holder);
        }
    }

    /// Returns why the lease of `stamp` is no longer in its slot.
    pub(super) fn lost_reason(slot: &Slot<K>, word: Word, stamp: u64) -> Lost {
        if word.is_dead() && stamp != word.stamp() {
            // A later request found that the slot could not be granted again, and buried it. Its own grant is in
            // another slot.
            return Lost::GrantedAgain { holder: None, token: None };
        }
        if word.stamp() == stamp {
            return match word.cause() {
                Cause::Released => Lost::Released,
                Cause::Expired => Lost::Expired,
                Cause::Revoked => Lost::Revoked,
                Cause::Taken => Lost::GrantedAgain { holder: slot.holder_of(stamp), token: None },
            };
        }
        Lost::GrantedAgain {
            holder: slot.holder_of(word.stamp()),
            token: Some(slot::token(slot.identity(), word.stamp())),
        }
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns a clone of the key of a lease's resource, if the table still knows the resource.
    pub(crate) fn key_of(&self, handle: &Handle) -> Option<K> {
        let id = handle.id();
        let pinned = self.pin();
        let ctx = self.ctx(self.clock.now(), &pinned);
        let found = self.shard(id.hash).find_identity(id.hash, id.identity(), &ctx)?;
        // SAFETY: the slot was found published, under a pin that still lasts.
        Some(unsafe { found.page.slot(found.index).clone_key() })
    }

    pub(crate) fn duration(&self, ticks: u64) -> Duration {
        self.rate.duration_floor(ticks)
    }
}
