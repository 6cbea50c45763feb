//! Keeps a lease *idle*, beyond its term: during a long call (`renew_for`), and while its task waits (`renew_until`).
//!
//! `docs/internals/idle.md` has the states and the races. This file moves the deadline, and is where the [`IdleMode`] makes
//! a difference. [`crate::idle`] finds a task that hangs meanwhile.
//!
//! **Short of a revocation, a deadline moves back only in two functions**: `move_in_index` in the index, and `move_by_keeper`
//! outside it. Each then reschedules all that waits for the deadline. Only the work asks for that, except to end the lease for
//! good. So no thread that resumes after a pause can shorten a later call or wait. There are two exceptions:
//!
//! - `refresh` restores a deadline that it has overwritten. If the work has moved that again, it is short until the next step.
//! - `leave_to_parent` runs once in a forked child.

use super::record;
use super::storage::weak_callback;
use super::word::{Interest, State};
use crate::counters::stripes::Counter;
use crate::id::Token;
use crate::idle::{IdleMode, OnWakeUp, Phase, Probing, Relay, Subject};
use crate::key::Key;
use crate::leases::common::deadline::Until;
use crate::leases::common::error::Lost;
use crate::leases::index::lease::IndexedLease;
use crate::leases::state::holder::{HolderState, Tenure};
use crate::sync::arc_links::Lent;
use crate::sync::atomic::{Ordering, fence};
use crate::sync::panics;
use crate::sync::std_arc::{Arc, Weak};
use crate::timers::driver::RETRY;

/// The term of a wait. That of a call is shorter, if only by a tick.
const NO_DEADLINE: u64 = u64::MAX;

// ---- the work's side --------------------------------------------------------------------------------

impl<K: Key> Tenure<K> {
    #[inline(always)]
    pub(crate) fn has_distant_deadlines(&self) -> bool {
        self.holder.leases.idle_mode == IdleMode::DistantDeadline
    }

    /// Returns whether a long call or a wait keeps the lease. A revocation ends that.
    pub(crate) fn is_idle(&self) -> bool {
        self.state().is_idle_and_unrevoked()
    }

    /// Returns whether a wait that moves to another task needs a new relay. Without probes, tests need not poll a task that
    /// a stale waker has woken. With them, every woken task must run anyway.
    pub(crate) fn has_relay_per_task(&self) -> bool {
        self.holder.leases.idle_mode == IdleMode::Timers
    }

    /// Renews the lease, and keeps it for `limit` ticks and a term.
    #[inline]
    pub(crate) fn renew_for(&self, limit: u64) -> Result<Token, Lost> {
        if !self.has_distant_deadlines() {
            return self.renew().inspect(|_| self.renew_in_background(limit));
        }
        // The last of three renewals per term would come this long from now.
        let terms = &self.holder.terms;
        let last = limit.saturating_sub(1) / terms.third * terms.third;
        if last == 0 {
            return self.renew();
        }
        self.holder.leases.notice_fork();
        let state = self.state.add_interest(Interest::Idle);
        let term = last.saturating_add(terms.granted_ticks).min(NO_DEADLINE - 1);

        // The step before the call may have been slow, so this counts as a heartbeat if one was due.
        let Some(lease) = self.indexed_in(state).filter(|_| state.is_held()) else {
            return self.extend_and_set_term(state, term);
        };
        let now = self.index_time();
        let Some(former) = self.move_in_index(lease, now, term) else { return self.extend() };
        if former.time() < now + terms.enough {
            self.count_heartbeat_before_call(former.time() - now - terms.margin);
        }
        Ok(lease.token)
    }

    #[inline(never)]
    fn extend_and_set_term(&self, state: State, term: u64) -> Result<Token, Lost> {
        self.extend()?;
        self.set_term_or_fail(state, term)
    }

    #[cold]
    #[inline(never)]
    fn count_heartbeat_before_call(&self, left: u64) {
        self.count_heartbeat(left);
    }

    /// Keeps the lease for a task that polls its event. The `relay` is lent by [`relay`](Self::relay).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn keep_waiting(&self, relay: &Arc<Relay>, former: Phase) -> Result<(), Lost> {
        self.holder.leases.notice_fork();
        // A task that polls again still has its deadline. Outside the index, a jump of the clock may have passed it.
        let state = self.state();
        if matches!(former, Phase::Waiting | Phase::Woken) && state.is_idle_and_unrevoked() {
            return if state.is_indexed() { Ok(()) } else { self.check().map(drop) };
        }
        self.expire_if_lapsed(former);
        let state = self.state.add_interest(Interest::Idle);
        if self.may_be_wanted(state) {
            relay.want();
        }
        self.set_term_or_fail(state, NO_DEADLINE).map(drop)
    }

    /// Returns whether the lease is idle by a distant deadline, and no end, revocation or fork has changed that.
    pub(crate) fn keeps_distant_deadline(&self) -> bool {
        self.holder.leases.notice_fork();
        if !self.has_distant_deadlines() || !self.is_idle() {
            return false;
        }
        // In the table, a jump of the clock may have passed even that deadline.
        self.lease().token_in_table().is_none() || self.loss().is_none()
    }

    /// Keeps the lease until it is renewed or [expired](Self::expire). The caller's relay finds a hang.
    pub(crate) fn keep(&self) -> Result<(), Lost> {
        if self.has_distant_deadlines() {
            return self.renew_for(u64::MAX).map(drop);
        }
        self.extend().map(|_| self.renew_in_background(u64::MAX))
    }

    /// Does the work of [`renew`](Self::renew) after a long call or a wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn end_idle_time(&self, state: State) -> Result<Token, Lost> {
        if !self.has_distant_deadlines() {
            self.state.end_idle_time();
            return self.renew();
        }
        // The flag goes last, so that the next renewal tries again if this panics.
        let token = self.set_term_or_fail(state, self.holder.terms.granted_ticks)?;
        self.state.end_idle_time();
        self.count_renewal(state);
        Ok(token)
    }

    fn count_renewal(&self, state: State) {
        match self.lease().indexed() {
            Some(_) => self.holder.leases.index().stripes().add(Counter::Renewal, 1),
            None => self.holder.keeper().count_renewal(self.lease()),
        }
        if state.reports_end() {
            record::renewal(self);
        }
    }

    #[inline(always)]
    fn set_term_or_fail(&self, state: State, term: u64) -> Result<Token, Lost> {
        match self.granted_in(state) {
            Some(lease) if state.is_held() && self.set_term(state, term) => Ok(lease.token()),
            // The lease is lost or revoked, and this tells how.
            _ => self.extend(),
        }
    }

    /// Moves the deadline to `term` from now, in either direction. Returns `false` if the lease is lost or revoked.
    #[inline(always)]
    fn set_term(&self, state: State, term: u64) -> bool {
        let Some(lease) = self.indexed_in(state) else { return self.set_term_by_keeper(term) };
        // A wait has just renewed its lease, so it reads no clock. If any thread has seen it expired since, it stays lost.
        let now = if term == NO_DEADLINE { 0 } else { self.index_time() };
        self.move_in_index(lease, now, term).is_some()
    }

    /// Moves the deadline of an indexed lease, and reschedules its scan. Returns the former deadline.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn move_in_index(&self, lease: &IndexedLease, now: u64, term: u64) -> Option<Until> {
        let terms = &self.holder.terms;
        let former = lease.deadline.set(now, terms.margin, term)?;
        let deadline = now.saturating_add(term);
        if deadline < former.time() {
            // The scan also tells the watchers, and sets the timer of the lease's queue.
            let index = self.holder.leases.index();
            index.scan_by(lease.cell, deadline - terms.margin, || terms.granted_ticks);
        }
        Some(former)
    }

    /// Like [`set_term`](Self::set_term), for a lease outside the index.
    #[inline(never)]
    fn set_term_by_keeper(&self, term: u64) -> bool {
        let now = self.holder.time().now();
        self.keep_began();
        if self.lease().token_in_table().is_some() {
            self.plan().set_limit(now.saturating_add(term));
            self.refresh_if_beyond_table(now, term);
        }
        self.move_by_keeper(now, term)
    }

    /// Has the keeper move the deadline, and reschedules the check for the watchers.
    fn move_by_keeper(&self, now: u64, term: u64) -> bool {
        let margin = self.holder.terms.margin;
        let is_set = self.holder.keeper().set_term(self.lease(), term, margin);
        // SeqCst: a new watcher finds the deadline, or this finds the watcher.
        fence(Ordering::SeqCst);
        if is_set && term != NO_DEADLINE && self.is_watched(self.state()) {
            self.schedule_check(now.saturating_add(term) - margin);
        }
        is_set
    }

    /// A deadline in the table is at most the longest term away. So a more distant one is set again after half of that.
    fn refresh_if_beyond_table(&self, now: u64, term: u64) {
        let time = &self.holder.leases.time;
        let longest = time.ticks_at_most(core::time::Duration::MAX);
        if term > longest {
            let on_timer = || weak_callback(self, Self::refresh);
            self.set_timer(&mut |locked| locked.renewal.set(time, now + longest / 2, on_timer));
        }
    }

    fn refresh(self) {
        self.remove_locked(|locked| locked.renewal.clear());
        let terms = &self.holder.terms;
        let mut deadline = self.plan().limit();
        let mut now = self.holder.time().now();
        let mut is_needed = deadline > now.saturating_add(terms.granted_ticks);
        while is_needed {
            let term = deadline.saturating_sub(now).max(terms.granted_ticks);
            self.refresh_if_beyond_table(now, term);
            if !self.move_by_keeper(now, term) {
                // If the lease has expired, this wakes its task.
                return drop(self.left());
            }
            // The work stores its deadline in the plan first. If it has changed, this may have overwritten it.
            is_needed = core::mem::replace(&mut deadline, self.plan().limit()) != deadline;
            now = self.holder.time().now();
        }
    }
}

// ---- relays -----------------------------------------------------------------------------------------

impl<K: Key> Tenure<K> {
    /// Returns a relay for waits under this lease, which reports to `subject`.
    pub(crate) fn new_relay(&self, subject: Weak<dyn Subject>) -> Arc<Relay> {
        let holder = &self.holder;
        let tag = self.serial() << 32 | self.index() as u64;
        // No request queues for a job.
        let probing = if holder.terms.is_of_jobs { Probing::Always } else { Probing::OnRequest };
        holder.new_relay((subject, tag), probing, holder.leases.idle_mode.on_wake_up())
    }

    /// Like [`new_relay`](Self::new_relay), for a wait that alone keeps the lease.
    pub(crate) fn new_own_relay(&self) -> Arc<Relay> {
        self.new_relay(Arc::downgrade(&self.holder) as _)
    }

    /// Has the task probed in every later wait, as the lease is wanted without a request. Only the work calls this.
    pub(crate) fn probe_always(&self) {
        // With timers, all waits are probed or none.
        if self.has_distant_deadlines() {
            self.relay().want_always();
        }
    }

    /// Drops the waker that the last wait has left for its event. Only the work calls this.
    pub(crate) fn forget_task(&self) {
        if let Some(relay) = self.relay_in(self.state()) {
            relay.forget_task();
        }
    }

    /// Lends the relay that serves all waits under a lease with distant deadlines. Only the work calls this.
    #[inline(always)]
    pub(crate) fn relay(&self) -> Lent<'_, Relay> {
        self.relay_in(self.state()).unwrap_or_else(|| {
            self.notes().relay.set(self.new_own_relay());
            self.relay_in(self.state()).expect("it was just set")
        })
    }

    /// Lends that relay, if the lease has had a wait.
    #[inline(always)]
    pub(super) fn relay_in(&self, state: State) -> Option<Lent<'_, Relay>> {
        // SAFETY: the notes keep it until the last reference to the tenure is dropped.
        state.has_notes().then(|| unsafe { self.notes().relay.get() })?
    }

    /// Returns whether the task must be probed. In the index, this also counts waiters that have left.
    #[inline(always)]
    fn may_be_wanted(&self, state: State) -> bool {
        match self.indexed_in(state) {
            Some(lease) => lease.is_waited(),
            None => self.holder.keeper().is_wanted(self.lease()),
        }
    }

    /// Has the task probed if it waits, as the caller has queued a request behind this lease.
    #[inline(always)]
    pub(crate) fn note_waiter(&self) {
        let state = self.state.load_after_queueing();
        if state.is_idle() {
            self.relay_in(state).inspect(|relay| relay.want());
        }
    }

    /// Ends the lease if its task has found the wait lapsed, as the sweeper may be paused before it does that.
    #[inline(always)]
    pub(crate) fn expire_if_lapsed(&self, found: Phase) {
        if found == Phase::Lapsed {
            self.expire();
        }
    }

    /// Ends the lease of a task that has not run in time. Its key is free a margin later.
    #[cold]
    pub(crate) fn expire(&self) {
        // The task may resume and move the deadline, until the check has marked it.
        let expire = || {
            while self.set_term(self.state(), self.holder.terms.margin) && self.left().is_ok() {}
        };
        if panics::catch(expire).is_none() {
            let retry =
                self.now_or_zero().saturating_add(self.holder.leases.rate.ticks_floor(RETRY));
            self.holder.time().wake_at(retry, weak_callback(self, |it| it.expire()));
        }
    }

    /// In a forked child, makes an idle lease expire as if it had been renewed `elapsed` ticks ago, at the fork.
    pub(in crate::leases) fn leave_to_parent(&self, elapsed: u64) {
        let state = self.state();
        let terms = &self.holder.terms;
        if !state.is_held() || !state.is_idle() {
            return;
        }
        let left = terms.granted_ticks.saturating_sub(elapsed);
        self.set_term(state, left.max(terms.margin));
        self.state.end_idle_time();
        if left == 0 && self.left().is_err() {
            self.release();
        }
        // A task that this process runs makes the lease idle again.
        self.wake_watchers();
    }
}

impl<K: Key> HolderState<K> {
    /// Returns a relay for a wait under leases of this holder.
    pub(crate) fn new_relay(
        &self,
        subject: (Weak<dyn Subject>, u64),
        probing: Probing,
        on_wake_up: OnWakeUp,
    ) -> Arc<Relay> {
        let term = self.terms.enough - self.terms.margin;
        let probing = self.leases.idle_mode.probing(probing);
        self.leases.watchdog().new_relay(subject, term, probing, on_wake_up)
    }

    /// Returns the tenure of a relay, unless it was dropped.
    fn tenure_of(&self, relay: &Relay) -> Option<Tenure<K>> {
        let tenure = self.roster.get(relay.tag as u32 as usize)?;
        (tenure.notes().generation() as u32 == (relay.tag >> 32) as u32).then_some(tenure)
    }

    /// Lowers the limit of the timer that renews the lease of a relay, to one more renewal or to a later tick. `until`
    /// returns that tick, or `None` if the work has asked for renewals again.
    ///
    /// The event's sender calls this, so it takes no reference to the tenure, whose key it might then have to drop.
    pub(crate) fn renew_once_more(&self, relay: &Relay, until: &dyn Fn() -> Option<u64>) {
        let index = relay.tag as u32 as usize;
        let once_more = self.time().now().saturating_add(self.terms.third + 1);
        // Read the old limit first. If it is that of a later call or tenure, the checks below notice.
        let plan = self.roster.plan(index);
        let seen = plan.limit();
        let is_same = self.roster.notes(index).generation() as u32 == (relay.tag >> 32) as u32;
        if let Some(until) = until().filter(|_| is_same) {
            plan.lower_limit(seen, once_more.max(until));
        }
    }
}

impl<K: Key> Subject for HolderState<K> {
    fn is_wanted(&self, relay: &Relay) -> bool {
        let Some(tenure) = self.tenure_of(relay) else { return false };
        let state = tenure.state();
        match tenure.indexed_in(state) {
            _ if !state.is_held() => false,
            Some(lease) => lease.is_waited() && self.leases.queue_of(lease.cell).is_wanted(lease),
            None => {
                // A request may come and time out before the next probe.
                self.keeper().listen(tenure.lease());
                self.keeper().is_wanted(tenure.lease())
            }
        }
    }

    fn stop_renewals(&self, relay: &Relay) {
        self.renew_once_more(relay, &|| (relay.phase() == Phase::RunningOut).then_some(0));
    }

    fn lapse(&self, relay: &Relay) {
        if let Some(tenure) = self.tenure_of(relay) {
            tenure.expire();
        }
    }
}
