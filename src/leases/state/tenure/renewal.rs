//! Checks, renewals and revocation of a held lease.
//!
//! Before each step, the work renews its lease: it reads the deadline, and writes a new one only if less than a term is
//! left. A check that finds the lease expired ends it. The tenure changes the deadline of an indexed lease itself, and leaves
//! any other to its keeper.
//!
//! | call | does |
//! |---|---|
//! | [`renew`](Tenure::renew) | ends a [long call or a wait](super::idle), or else extends. It inlines the common cases |
//! | [`extend`](Tenure::extend) | moves the deadline if less than a term is left, and records a loss |
//! | [`move_deadline`](Tenure::move_deadline) | moves it, in the index or through the lease's keeper |

use core::mem::DropGuard;
use core::time::Duration;

use super::record;
#[cfg(feature = "tracing")]
use super::trace;
use crate::counters::measures::Measure;
use crate::counters::stripes::Counter;
use crate::id::Token;
use crate::key::Key;
use crate::leases::common::deadline::Epoch;
use crate::leases::common::error::{Cause, Lost};
use crate::leases::index::lease::{Ending, IndexedLease};
use crate::leases::state::grant::{Apart, Grant, NotRenewed};
use crate::leases::state::holder::Tenure;
use crate::sync::atomic::{Ordering, fence};
use crate::sync::panics;
use crate::table::store::handle::Valid;

impl<K: Key> Tenure<K> {
    /// Returns the token if the lease is valid.
    #[inline]
    pub(crate) fn check(&self) -> Result<Token, Lost> {
        let state = self.state();
        if !state.is_held() {
            return self.check_slow();
        }
        if let Some(lease) = self.indexed_in(state) {
            let now = self.holder.time().now();
            // A release that has panicked frees the key, but leaves the state and the deadline as they were.
            if lease.deadline.load().valid_for(now) > self.holder.terms.margin && !lease.has_left()
            {
                return Ok(lease.token);
            }
        } else if let Some(lease) = self.granted_in(state)
            && self.holder.keeper().peek(lease).remaining > self.holder.terms.margin
        {
            return Ok(lease.token());
        }
        self.check_slow()
    }

    #[cold]
    #[inline(never)]
    fn check_slow(&self) -> Result<Token, Lost> {
        self.left().map(|_| self.lease().token())
    }

    /// Checks the lease as of `ahead` ticks from now. If it has expired by then, it can never be renewed.
    pub(in crate::leases) fn check_ahead(&self, ahead: u64) -> Result<Valid, Cause> {
        let lease = self.lease();
        let Some(lease) = lease.indexed() else { return self.holder.keeper().check(lease, ahead) };
        match lease.ending() {
            Some(Ending::Released) => Err(Cause::Released),
            Some(Ending::Reclaimed) => Err(Cause::Expired),
            None => {
                let now = self.index_time();
                Ok(lease.deadline.check(now, ahead).ok_or(Cause::Expired)?.left_at(now + ahead))
            }
        }
    }

    /// Returns what is left until the deadline, if that is still to come. Takes no lock for most leases.
    pub(in crate::leases) fn until_deadline(&self) -> Option<Valid> {
        let lease = self.lease();
        let peeked = lease.indexed().is_none().then(|| self.holder.keeper().peek(lease));
        peeked.filter(|left| left.remaining > 0).or_else(|| self.check_ahead(0).ok())
    }

    /// Returns for how long the lease of a claim keeps others from its key, valid or not.
    pub(in crate::leases) fn excludes_for(&self) -> u64 {
        match self.lease().indexed() {
            Some(lease) if lease.has_left() => 0,
            Some(lease) => lease.deadline.excludes_for(self.index_time()),
            None => self.holder.keeper().excludes_for(self.lease()),
        }
    }

    /// Returns the present time, as the deadlines in the index count it.
    #[inline(always)]
    pub(in crate::leases) fn index_time(&self) -> u64 {
        Epoch::CLOCK.time(self.holder.time().now())
    }

    /// Returns for how many ticks the lease is valid for its holder. If it has ended, this records the end.
    pub(crate) fn left(&self) -> Result<u64, Lost> {
        self.left_or_cause().map_err(|cause| self.lost(cause, Duration::ZERO))
    }

    /// Like [`left`](Self::left), but builds no [`Lost`], which may allocate.
    fn left_or_cause(&self) -> Result<u64, Cause> {
        if let Some(cause) = self.cause() {
            return Err(cause);
        }
        let valid =
            self.check_ahead(self.holder.terms.margin).map_err(|cause| self.end_as(cause))?;
        if valid.closing {
            self.note_revocation();
        }
        Ok(valid.remaining)
    }

    /// Checks the lease without allocating. If it has ended, this records the end and returns its cause.
    #[inline]
    pub(crate) fn loss(&self) -> Option<Cause> {
        // Peek first, as `check` does. A full check may take a lock.
        let state = self.state();
        if state.is_held() {
            let remaining = match self.indexed_in(state) {
                Some(lease) if lease.has_left() => 0,
                Some(lease) => lease.deadline.load().valid_for(self.holder.time().now()),
                None => self.holder.keeper().peek(self.lease()).remaining,
            };
            if remaining > self.holder.terms.margin {
                return None;
            }
        }
        self.left_or_cause().err()
    }

    /// Returns how long the lease is valid for its holder; zero if it has ended.
    pub(crate) fn remaining(&self) -> Duration {
        let mut ticks = self.left_or_cause().unwrap_or(0);
        if self.has_distant_deadlines() && !self.is_revoked() {
            // As if it had just been renewed.
            ticks = ticks.min(self.holder.terms.granted_ticks - self.holder.terms.margin);
        }
        self.holder.time().rate().duration_floor(ticks)
    }

    /// Renews the lease for the next step of the work, and ends a long call or a wait.
    #[inline]
    pub(crate) fn renew(&self) -> Result<Token, Lost> {
        let state = self.state();
        if !state.is_renewed_by_worker() {
            return self.renew_slow();
        }
        if let Some(lease) = self.indexed_in(state) {
            if self.try_renew_indexed(lease) {
                return Ok(lease.token);
            }
        } else if let Some(lease) = self.granted_in(state)
            && self.holder.keeper().peek(lease).lasts(self.holder.terms.enough)
        {
            return Ok(lease.token());
        }
        self.renew_slow()
    }

    /// Returns `true` only if [`renew`](Self::renew) would succeed and change nothing. Leases in the index share the
    /// caller's reading of the clock.
    #[inline]
    pub(in crate::leases) fn is_fresh_at(&self, now: u64) -> bool {
        let state = self.state();
        if !state.is_renewed_by_worker() {
            return false;
        }
        let enough = self.holder.terms.enough;
        if let Some(lease) = self.indexed_in(state) {
            return lease.deadline.load().if_renewable(now).is_some_and(|left| left >= enough);
        }
        self.granted_in(state).is_some_and(|lease| self.holder.keeper().peek(lease).lasts(enough))
    }

    /// Renews a lease in the index, with at most one CAS.
    ///
    /// Returns `false` to leave a rare case to [`renew_slow`](Self::renew_slow): a loss, a revocation or a race.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn try_renew_indexed(&self, lease: &IndexedLease) -> bool {
        // 1. Read the clock, and then the deadline. A thread that reclaims a lease marks its deadline first, so that word
        // alone decides.
        let now = self.holder.time().now();
        let seen = lease.deadline.load();
        let Some(left) = seen.if_renewable(now) else { return false };

        // 2. A lease that has a whole term left needs no write. One that is within its margin has expired for its holder.
        let holder = &*self.holder;
        if left >= holder.terms.enough {
            return true;
        }
        if left <= holder.terms.margin {
            return false;
        }

        // 3. Move the deadline. This CAS races with a reclaim and with a revocation.
        if !lease.deadline.try_extend(seen, now + holder.terms.granted_ticks) {
            return false;
        }
        self.count_heartbeat(left - holder.terms.margin);
        true
    }

    /// Like [`renew`](Self::renew), without the shortcuts for a lease that is neither idle nor revoked.
    #[cold]
    #[inline(never)]
    pub(crate) fn renew_slow(&self) -> Result<Token, Lost> {
        let state = self.state();
        if state.is_idle() { self.end_idle_time(state) } else { self.extend() }
    }

    /// Counts a renewal that has found an indexed lease valid for `left` more ticks.
    #[inline(always)]
    pub(super) fn count_heartbeat(&self, left: u64) {
        self.holder.leases.index().measures().add_inline(Measure::Heartbeat, left);
        if self.state().reports_end() {
            record::renewal(self);
        }
    }

    /// Moves the deadline, if needed, so that the lease is valid for a term at least.
    #[cold]
    #[inline(never)]
    pub(crate) fn extend(&self) -> Result<Token, Lost> {
        if let Some(cause) = self.cause() {
            return Err(self.lost(cause, Duration::ZERO));
        }
        let lease = self.lease();
        if self.has_whole_term() {
            return Ok(lease.token());
        }
        match self.move_deadline() {
            Ok(()) => Ok(lease.token()),
            Err(NotRenewed::Revoked(remaining)) => {
                self.note_revocation();
                Err(self.lost(Cause::Revoked, remaining))
            }
            Err(NotRenewed::Lost(cause)) => Err(self.lost(self.end_as(cause), Duration::ZERO)),
        }
    }

    /// Returns whether the lease needs no renewal.
    pub(super) fn has_whole_term(&self) -> bool {
        self.until_deadline().is_some_and(|left| left.lasts(self.holder.terms.enough))
    }

    /// Moves the deadline to the granted term from now.
    pub(super) fn move_deadline(&self) -> Result<(), NotRenewed> {
        let terms = &self.holder.terms;
        if let Some(lease) = self.lease().indexed() {
            let now = self.index_time();
            let Some(former) = lease.deadline.renew(now, terms.margin, terms.granted_ticks) else {
                self.holder.leases.index().stripes().add(Counter::Stale, 1);
                return Err(NotRenewed::Lost(Cause::Expired));
            };
            let left = former.time() - now - terms.margin;
            if former.is_closing() {
                return Err(NotRenewed::Revoked(self.holder.leases.rate.duration_floor(left)));
            }
            self.count_heartbeat(left);
            return Ok(());
        }
        self.keep_began();
        self.holder.keeper().renew(self.lease(), terms.granted_ticks, terms.margin)?;
        if self.state().reports_end() {
            record::renewal(self);
        }
        Ok(())
    }

    /// Saves the time of the grant. It is derived from the first deadline, so call this before the deadline changes.
    pub(crate) fn keep_began(&self) {
        // Relaxed, both: as in `began`.
        if self.notes().began.load(Ordering::Relaxed) == 0 {
            let began = self.began().map_or(0, |began| began + 1);
            self.use_notes().began.store(began, Ordering::Relaxed);
        }
    }

    /// Records the end of a lease that a check or a renewal has found lost, and returns the cause that it has then.
    fn end_as(&self, cause: Cause) -> Cause {
        // If it had ended before, the first cause stays.
        let _ = self.end(cause);
        self.cause().unwrap_or(cause)
    }

    /// Returns the error for a lease that has ended, or ends after `left`.
    #[cold]
    pub(crate) fn lost(&self, cause: Cause, left: Duration) -> Lost {
        Lost::new(cause, left, self.holder.name.to_shared(), self.lease().token())
    }

    /// Counts the age of a lease from now if it is collected with less than a term left. That may be the rest of a
    /// [shortened offer](crate::wait_queue#stalled-waiters), whose deadline does not tell when it was made.
    #[cold]
    pub(crate) fn begin_now_if_late(&self) {
        let now = self.holder.time().now();
        if self.began().is_some_and(|began| now.saturating_sub(began) > self.holder.terms.margin) {
            // Relaxed: as in `began`.
            self.use_notes().began.store(now + 1, Ordering::Relaxed);
        }
    }

    /// Returns the tick at which the lease was granted. `None`: it was not granted, or that tick is lost with its deadline.
    pub(crate) fn began(&self) -> Option<u64> {
        // Relaxed: a metric, on which nothing rests.
        if let Some(began) = self.notes().began.load(Ordering::Relaxed).checked_sub(1) {
            return Some(began);
        }
        let first_deadline = match self.granted()? {
            Grant::Apart(Apart::Remote(remote)) => return Some(remote.began),
            // A heartbeat in the index saves nothing, as the lease keeps its first deadline.
            Grant::Apart(Apart::Indexed(lease)) => lease.first_deadline(),
            _ => self.until_deadline()?.remaining + self.holder.time().now(),
        };
        Some(first_deadline.saturating_sub(self.holder.terms.granted_ticks))
    }
}

// ---- revocation and takeover ------------------------------------------------------------------------

impl<K: Key> Tenure<K> {
    /// Revokes this lease, and no later one on the resource. `false`: it has ended.
    pub(crate) fn revoke(&self, grace: Duration) -> bool {
        let terms = &self.holder.terms;
        self.keep_began();
        // The holder learns of the revocation before it is logged, and may exit the process.
        #[cfg(feature = "tracing")]
        let _until_logged = crate::threads::log::ExitDelay::begin();
        // The deadline is later by the margin, so that the holder has all of the grace.
        let granted = grace.saturating_add(terms.margin_time);
        // Mark the cause first, or a concurrent check could report `Expired`. A remote lease
        // is marked only when the grantor has confirmed the revocation.
        let marks_first = self.lease().as_remote().is_none() && self.left().is_ok();
        let is_first = marks_first && !self.state.set_revoked().is_revoked();
        let is_revoked = match self.lease().indexed() {
            Some(lease) => !lease.has_left() && self.revoke_indexed(lease, granted),
            None => self.holder.keeper().revoke(self.lease(), granted, terms.margin),
        };
        if is_first {
            if !is_revoked {
                self.state.clear_revoked();
            } else if self.state.set_revoked().may_have_task() {
                // A task that registers after this second mark finds the new deadline.
                self.wake_watchers();
            }
        }
        if is_revoked {
            #[cfg(feature = "tracing")]
            let _after_waking = crate::threads::log::Postpone::new();
            #[cfg(feature = "tracing")]
            trace::emit(self, trace::Event::Revoked { grace });
            self.note_revocation();
            self.report_end();
        }
        is_revoked
    }

    /// Does for an indexed lease what [`Keeper::revoke`](crate::leases::state::grant::Keeper::revoke) does for others.
    fn revoke_indexed(&self, lease: &IndexedLease, grace: Duration) -> bool {
        let grace = self.holder.time().ticks_at_most(grace);
        let now = self.index_time();
        let Some(former) = lease.deadline.revoke(now, self.holder.terms.margin, grace) else {
            return false;
        };
        let index = self.holder.leases.index();
        index.stripes().add(Counter::Notice, u64::from(!former.is_closing()));
        // No timer ends an indexed lease, so ask for a scan at its new deadline.
        // SeqCst: a scan that has reset the due sees the new deadline, or this sees the reset.
        fence(Ordering::SeqCst);
        index.scan_at(lease.cell, now + grace + 1);
        true
    }

    /// Records that the lease is being revoked, and wakes the futures that wait for its end or for an event.
    pub(crate) fn note_revocation(&self) {
        let former = self.state.set_revoked();
        if !former.is_revoked() && former.may_have_task() {
            self.wake_watchers();
        }
    }

    /// Marks a lease that is about to be taken over, so that a check which finds it replaced reports [`Cause::Taken`].
    /// Dropping the result ends the lease if it was replaced, and otherwise removes the mark.
    pub(crate) fn begin_takeover(&self) -> impl Sized {
        self.state.set_taken();
        DropGuard::new((), |()| {
            panics::in_drop(|| {
                if self.left().is_ok() {
                    self.state.clear_taken();
                }
            });
        })
    }
}
