//! Granting one slot, or rejecting the request.
//!
//! Two functions decide about a slot:
//!
//! - [`decide`](Engine::decide) needs only a peek. It grants a vacant slot, rejects a request for a valid lease, or takes
//!   over an expired one. It runs no code of the key and takes no lock, so it leaves other cases undecided.
//! - [`attempt`](Engine::attempt) needs a pin, and handles every case. It also reports the lease that it ends, hands the
//!   resource to the first waiter, or sends the caller to another slot.
//!
//! The steps are those of the section "Grant" in `docs/internals/protocol.md`.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::counters::measures::Measure;
use crate::counters::stripes::{Counter, Peek, Tally};
use crate::error::{Held, TryAcquireError};
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::sync::pin::Pinned;
use crate::table::engine::hand_over::HandOverFrom;
use crate::table::engine::shard::{Ctx, Shard};
use crate::table::engine::state::Engine;
use crate::table::events::ended::{EndCause, EndEvent};
use crate::table::events::hub::Hub;
use crate::table::store::handle::{GrantId, Handle, NewGrant};
use crate::table::store::hash::Hash;
use crate::table::store::memory::grant_times;
use crate::table::store::page::Page;
use crate::table::store::slot::{self, Slot};
use crate::table::store::slot_ref::{SlotPtr, SlotRef};
use crate::table::store::word::{AcquireStep, Cause, DEADLINE_MAX, Word, past};
use crate::table::waiting::queues::Request;

/// What [`Engine::decide`] has done with a slot.
pub(super) enum Decision {
    Granted(Handle),
    /// The resource is held. This was not counted, as the caller may wait.
    Rejected(Rejection),
    /// The slot is unchanged, and only [`Engine::attempt`] can decide.
    Undecided,
}

/// How an attempt to grant a resource ended.
pub(crate) enum Attempt {
    Granted(Handle),
    /// The resource is held, or others wait for it.
    Rejected(Word),
    /// The slot or its page has changed: the caller searches again.
    Again,
}

/// The lease because of which a request was rejected.
pub(super) struct Rejection {
    holder: Option<HolderId>,
    token: Token,
    /// After this time another request can succeed.
    ticks: u64,
}

/// The report of a lease that a grant has ended. It is emitted when this is dropped: after the grant was finished, so
/// that a reader of the report already finds the new holder, or if a key panics before that.
pub(crate) struct PendingReport<'a, K: Key> {
    pub(crate) ended: Option<EndEvent<K>>,
    pub(crate) events: &'a Hub<K>,
    pub(crate) now: u64,
    pub(crate) pinned: &'a Pinned<'a>,
}

impl<K: Key> Drop for PendingReport<'_, K> {
    #[inline]
    fn drop(&mut self) {
        if let Some(ended) = self.ended.take() {
            self.events.emit(ended, self.now, self.pinned);
        }
    }
}

// ---- the fast paths --------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Grants a vacant slot, rejects a request for a valid lease, or takes over an expired one.
    ///
    /// The caller has begun a peek or pinned the page, and then loaded the word. All that is read here counts only once
    /// a CAS or a second load has confirmed that word (invariant P4). After a CAS, the hazard pointer keeps the page in
    /// this life until the holder is stored.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn decide(
        &self,
        found: SlotRef<'_, K>,
        hash: Hash,
        request: Request,
        tally: Tally<'_>,
    ) -> Decision {
        let SlotRef { page, slot, word, .. } = found;
        // This fails in a draft (invariant P7), and if the clock is behind the page's floor.
        let Some(time) = page.time_ahead(request.now) else { return Decision::Undecided };

        // 1. Grant a vacant slot.
        if slot.is_grantable(word) {
            let Some(won) = self.win_slot(found, time, request.ticks) else {
                return Decision::Undecided;
            };
            tally.add(Counter::Grant, 1);
            return Decision::Granted(self.finish_grant(found, hash, won, request));
        }
        if !word.is_plainly_leased() {
            // The word is frozen or waited, the slot is not published yet, or its last winner has not stored its id.
            return Decision::Undecided;
        }
        // Until the lease's winner has stored its id, a rejection cannot name it, and a takeover must bury the slot
        // (invariant P8).
        let Some(holder) = slot.recorded_holder(word.stamp()) else { return Decision::Undecided };

        // 2. Reject the request if the lease has not expired. That stores nothing, so a second load confirms it.
        if time <= word.tick() {
            let token = slot::token(slot.identity(), word.stamp());
            let ticks = past(word.tick()) - time;
            if !slot.is_still(word) {
                return Decision::Undecided;
            }
            return Decision::Rejected(Rejection { holder, token, ticks });
        }

        // 3. Take the lease over, by the same CAS as in step 1. Reporting its expiry would clone the key, which needs a
        //    pin. That flag is loaded after the word, so a subscription that it misses sets the waited bit in time.
        if self.events.emits(EndCause::Expired) {
            return Decision::Undecided;
        }
        debug_assert!(
            word.is_reclaimable(time),
            "only sessions are far, and their expiries are reported"
        );
        let Some(won) = self.win_slot(found, time, request.ticks) else {
            return Decision::Undecided;
        };
        tally.add(Counter::Grant, 1);
        tally.add(Counter::Expiration, 1);
        self.stripes.measure(Measure::ExpirationDelay, || time - word.tick());
        Decision::Granted(self.finish_grant(found, hash, won, request))
    }

    /// Makes one CAS from a slot's word to a lease that begins at `time`, and schedules its expiry. Returns `None` if
    /// the word has changed or has the last stamp, or if the page is too old for the deadline.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn win_slot(
        &self,
        found: SlotRef<'_, K>,
        time: u64,
        ticks: u64,
    ) -> Option<NewGrant> {
        let SlotRef { page, slot, word, .. } = found;
        // Both are below 2^63.
        let deadline = time + ticks;
        if !page.try_raise_top(deadline) {
            return None;
        }
        let granted = word.granted_if_stamp_left(deadline)?;
        slot.transition(word, granted).ok()?;
        self.schedule_expiration(page, deadline);
        Some(NewGrant { granted, time })
    }

    /// Counts a rejection and makes its error. Inlined, so that the error is made where it is returned.
    #[inline(always)]
    pub(super) fn reject(
        &self,
        Rejection { holder, token, ticks }: Rejection,
        peek: &Peek<'_>,
    ) -> TryAcquireError {
        peek.count(Counter::Refusal);
        let retry_after = self.rate.duration_ceil(ticks);
        TryAcquireError::Held(Held { holder, token, retry_after, waiters: 0 })
    }

    /// Finishes a grant whose exchange succeeded: stores the holder, and makes the handle.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn finish_grant(
        &self,
        found: SlotRef<'_, K>,
        hash: Hash,
        won: NewGrant,
        request: Request,
    ) -> Handle {
        let SlotRef { page, slot, index, .. } = found;
        let stamp = won.granted.stamp();
        let mut is_reported = false;
        // One load, and no call but that of a late grant: this is on the fast path.
        let reports = self.events.reports();
        if reports.is_on() {
            if reports.is_timed() {
                // SAFETY: the pages of such a table have room for the times; this thread made the grant, and the page
                // is pinned or protected.
                unsafe { grant_times::set(page, index, request.now) };
            }
            is_reported = reports.emits(EndCause::Released);
            if reports.is_table_closed() {
                self.undo_late_grant(hash, slot.identity(), stamp);
            }
        }
        let known = (hash, slot.identity());
        let handle =
            Handle::new(SlotPtr::new(page, index), known, request.holder, won, is_reported);
        if !slot.record_holder(stamp, request.holder) {
            // The page is being replaced, and the copy may have missed the holder.
            self.record_holder_in_copy(handle.id(), request.now);
        }
        handle
    }

    /// Ends a lease at once that was granted after the table was closed: the thread was suspended after it had found
    /// the table open. The sweeper may have found already that no lease is left.
    ///
    /// This takes no lock, even if the word has the waited bit: a closed table has no waiters (invariant P14).
    #[cold]
    #[inline(never)]
    fn undo_late_grant(&self, hash: Hash, identity: u64, stamp: u64) {
        let pinned = self.pin();
        let ctx = self.ctx(self.clock.now(), &pinned);
        while let Some(found) = self.shard(hash).find_identity(hash, identity, &ctx) {
            let SlotRef { page, slot, word, .. } = found;
            if word.stamp() != stamp || !word.is_leased() {
                return;
            }
            let last_use = page.time(ctx.now).min(word.tick());
            // It is not reported, as no caller had it.
            if slot.transition(word, word.vacated(last_use, Cause::Revoked)).is_ok() {
                return self.stripes.add(Counter::Revocation, 1);
            }
        }
    }

    /// Stores the holder of a lease in the copy of its page.
    #[cold]
    #[inline(never)]
    fn record_holder_in_copy(&self, id: GrantId, now: u64) {
        let pinned = self.pin();
        self.shard(id.hash).record_holder_in_copy(id, &self.ctx(now, &pinned));
    }

    /// Makes sure that the sweeper looks at a lease that was just granted when the lease is over. The caller has the
    /// page pinned or protected.
    #[inline(always)]
    pub(crate) fn schedule_expiration(&self, page: &Page<K>, deadline: u64) {
        if page.due.is_after(past(deadline)) {
            self.due_pages.add(page, past(deadline));
        }
    }
}

// ---- under a pin -------------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Turns an attempt into the result of a request that does not wait, and counts a rejection. Returns `None` if the
    /// caller must search again.
    #[inline]
    pub(crate) fn result_of_attempt(
        &self,
        attempt: Attempt,
        found: &SlotRef<'_, K>,
        hash: Hash,
        now: u64,
    ) -> Option<Result<Handle, TryAcquireError>> {
        match attempt {
            Attempt::Granted(handle) => Some(Ok(handle)),
            Attempt::Rejected(word) => {
                self.stripes.add(Counter::Refusal, 1);
                Some(Err(TryAcquireError::Held(self.held(found, hash, word, now))))
            }
            Attempt::Again => None,
        }
    }

    /// Makes one attempt at the slot that was found. A rejection is not counted: the caller may wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn attempt(
        &self,
        found: &SlotRef<'_, K>,
        hash: Hash,
        mut request: Request,
        pinned: &Pinned,
    ) -> Attempt {
        let &SlotRef { page, slot, index, mut word } = found;
        // Others wait for the resource: it is not granted past them.
        if word.is_waited() && !word.is_frozen() {
            return self.attempt_waited(found, hash, request, pinned);
        }
        let Some((mut time, mut deadline)) = self.term_in(page, hash, request, pinned) else {
            return Attempt::Again;
        };
        loop {
            // 1. Decide by the word.
            let recorded = slot.is_recording_over(word);
            let (mut next, ended, is_granted) = match word.acquire(time, deadline, recorded) {
                AcquireStep::Grant { next, ended } => {
                    page.raise_top(deadline);
                    (next, ended, true)
                }
                // The slot cannot be granted again: end what is in it, and go on in another slot.
                AcquireStep::Bury { next, ended } => (next, ended, false),
                AcquireStep::Rejected => return Attempt::Rejected(word),
                // Another thread buried the slot, froze the page, or came to wait since the word was found.
                AcquireStep::Dead | AcquireStep::Frozen | AcquireStep::Waited => {
                    return Attempt::Again;
                }
            };
            // 2. Make the report of the lease that this ends. Before the exchange, as cloning the key may panic.
            let report = ended.map(EndCause::of).and_then(|cause| {
                self.events.report(page, index, word, cause, request.now, pinned)
            });
            if report.is_some() {
                // The term counts from the grant, and cloning the key may have taken longer than that.
                request.now = self.clock.now().max(request.now);
                let Some(term) = self.term_in(page, hash, request, pinned) else {
                    return Attempt::Again;
                };
                (time, deadline) = term;
                if is_granted {
                    page.raise_top(deadline);
                    next = next.renewed(deadline);
                }
            }
            // 3. Exchange the word. If another thread was first, decide again by the word that it left.
            if let Err(changed) = slot.transition(word, next) {
                word = changed;
                continue;
            }
            self.count_grant(ended, is_granted);
            if ended == Some(Cause::Expired) {
                self.stripes.measure(Measure::ExpirationDelay, || time - word.tick());
            }
            // 4. Finish the grant, and then report the end.
            let now = request.now;
            let _report = PendingReport { ended: report, events: &self.events, now, pinned };
            if !is_granted {
                return Attempt::Again;
            }
            self.schedule_expiration(page, deadline);
            let won = NewGrant { granted: next, time };
            return Attempt::Granted(self.finish_grant(*found, hash, won, request));
        }
    }

    /// Returns when a lease begins and ends that is granted now, in ticks of the page. If the page's base is too old
    /// for the end, replaces the page and returns `None`: the caller goes on in its successor.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn term_in(
        &self,
        page: &Page<K>,
        hash: Hash,
        request: Request,
        pinned: &Pinned,
    ) -> Option<(u64, u64)> {
        let time = page.time(request.now);
        let deadline = time.saturating_add(request.ticks);
        if deadline > DEADLINE_MAX {
            self.shard(hash).replace_page(page, &self.ctx(request.now, pinned));
            return None;
        }
        Some((time, deadline))
    }

    /// Counts a grant, if there was one, and the end of the lease that was in the slot.
    #[inline]
    pub(crate) fn count_grant(&self, ended: Option<Cause>, granted: bool) {
        if granted {
            self.stripes.add(Counter::Grant, 1);
        }
        match ended {
            None => {}
            Some(Cause::Taken) => self.stripes.add(Counter::Taken, 1),
            Some(_) => self.stripes.add(Counter::Expiration, 1),
        }
    }

    /// Makes the error of a rejection. The lease is reclaimable one tick after its deadline, and the time until then is
    /// rounded up: no earlier attempt can succeed.
    #[cold]
    fn held(&self, found: &SlotRef<'_, K>, hash: Hash, word: Word, now: u64) -> Held {
        let &SlotRef { page, slot, .. } = found;
        let left = page.ticks_until(past(word.tick()), now).unwrap_or(0);
        let queues = &self.shard(hash).queues;
        Held {
            holder: slot.holder_of(word.stamp()),
            token: slot::token(slot.identity(), word.stamp()),
            retry_after: self.rate.duration_ceil(left),
            waiters: if word.is_waited() { queues.lock().len_of(slot.identity()) } else { 0 },
        }
    }
}

// ---- while others wait ---------------------------------------------------------------------------------

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Handles a request for a resource that others are waiting for. If the current lease is over, hands the resource
    /// to the first waiter; the caller then searches again, and finds it held.
    #[cold]
    #[inline(never)]
    fn attempt_waited(
        &self,
        found: &SlotRef<'_, K>,
        hash: Hash,
        request: Request,
        pinned: &Pinned,
    ) -> Attempt {
        let &SlotRef { page, word, .. } = found;
        if word.is_leased() && !word.is_reclaimable(page.time(request.now)) {
            return Attempt::Rejected(word);
        }
        let shard = self.shard(hash);
        let from = if word.is_leased() {
            HandOverFrom::Lease(Cause::Expired)
        } else {
            // A new slot for a queue that lost its own.
            HandOverFrom::Vacancy(shard.orphan_for(found, hash))
        };
        self.hand_over(found, hash, from, request.now, pinned);
        Attempt::Again
    }

    /// Hands what is in a waited word to the first waiter, and counts how the lease ended.
    pub(crate) fn hand_over(
        &self,
        found: &SlotRef<'_, K>,
        hash: Hash,
        from: HandOverFrom,
        now: u64,
        pinned: &Pinned,
    ) {
        let ctx = self.ctx(now, pinned);
        // An error means that another thread changed the word first. The caller searches again either way.
        if let Ok(mut handed_over) = self.shard(hash).hand_over(found, from, &ctx) {
            match from {
                HandOverFrom::Lease(Cause::Taken) => self.stripes.add(Counter::Taken, 1),
                HandOverFrom::Lease(_) => self.count_expiration(found, now),
                HandOverFrom::Vacancy(_) => {}
            }
            handed_over.emit(&ctx);
        }
    }

    /// Counts an expired lease that others waited for, and measures how late it was ended.
    fn count_expiration(&self, found: &SlotRef<'_, K>, now: u64) {
        let late = || found.page.time(now).saturating_sub(found.word.tick());
        self.stripes.add(Counter::Expiration, 1);
        self.stripes.measure(Measure::ExpirationDelay, late);
    }

    /// Hands every expired lease of a page that has waiters to the first of them. Such a lease does not end by being
    /// left out of the page's replacement.
    #[cold]
    pub(crate) fn end_waited(&self, shard: &Shard<K>, page: &Page<K>, ctx: &Ctx<'_, K, S>) {
        for (index, word) in page.slots().iter().map(Slot::word).enumerate() {
            // The flag comes first, as a full table tests every slot and reading the page's time costs more.
            if word.is_waited() && word.is_reclaimable(page.time(ctx.now)) && !word.is_frozen() {
                let found = SlotRef::new(page, index, word);
                let from = HandOverFrom::Lease(Cause::Expired);
                if let Ok(mut handed_over) = shard.hand_over(&found, from, ctx) {
                    self.count_expiration(&found, ctx.now);
                    handed_over.emit(ctx);
                }
            }
        }
    }
}
