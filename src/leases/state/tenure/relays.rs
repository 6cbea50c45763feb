//! Connects an [idle](super::idle) lease with the [`Relay`] that watches its task.
//!
//! A relay has no reference to its tenure, so it never drops a key. It reports to the holder, which finds the tenure by the
//! relay's [`Tag`].

use super::word::State;
use crate::idle::{IdleMode, OnWakeUp, Phase, Probing, Relay, Subject, Tag};
use crate::key::Key;
use crate::leases::state::holder::{HolderState, Tenure};
use crate::sync::arc_links::Lent;
use crate::sync::std_arc::{Arc, Weak};

impl<K: Key> Tenure<K> {
    /// Returns whether a wait that moves to another task needs a new relay. Without probes, tests need not poll a task that
    /// a stale waker has woken. With them, every woken task must run anyway.
    pub(crate) fn has_relay_per_task(&self) -> bool {
        self.holder.leases.idle_mode == IdleMode::Timers
    }

    /// Returns a relay for waits under this lease, which reports to `subject`.
    pub(crate) fn new_relay(&self, subject: Weak<dyn Subject>) -> Arc<Relay> {
        let holder = &self.holder;
        let tag = Tag::new(self.index(), self.serial());
        // No request queues for a job.
        let probing = if holder.terms.is_of_jobs { Probing::Always } else { Probing::OnRequest };
        holder.new_relay((subject, tag), probing, holder.leases.idle_mode.on_wake_up())
    }

    /// Like [`new_relay`](Self::new_relay), for a wait that alone keeps the lease.
    pub(crate) fn new_own_relay(&self) -> Arc<Relay> {
        self.new_relay(Arc::downgrade(&self.holder) as _)
    }

    /// Has the task probed in every later wait, as the lease is wanted without a request. Only the work calls this.
    #[cfg(feature = "patterns")]
    pub(crate) fn probe_always(&self) {
        // With timers, all waits are probed or none.
        if self.has_distant_deadlines() {
            self.relay().want_always();
        }
    }

    /// Drops the waker that the last wait has left for its event. Only the work calls this.
    #[cfg(feature = "patterns")]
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
    pub(super) fn may_be_wanted(&self, state: State) -> bool {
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
}

impl<K: Key> HolderState<K> {
    /// Returns a relay for a wait under leases of this holder.
    pub(crate) fn new_relay(
        &self,
        subject: (Weak<dyn Subject>, Tag),
        probing: Probing,
        on_wake_up: OnWakeUp,
    ) -> Arc<Relay> {
        let term = self.terms.enough - self.terms.margin;
        let probing = self.leases.idle_mode.probing(probing);
        self.leases.watchdog().new_relay(subject, term, probing, on_wake_up)
    }

    /// Returns the tenure of a relay, unless it was dropped.
    fn tenure_of(&self, relay: &Relay) -> Option<Tenure<K>> {
        let tenure = self.roster.get(relay.tag.slot())?;
        relay.tag.has_generation(tenure.notes().generation()).then_some(tenure)
    }

    /// Lowers the limit of the timer that renews the lease of a relay, to one more renewal or to a later tick. `until`
    /// returns that tick, or `None` if the work has asked for renewals again.
    ///
    /// The event's sender calls this, so it takes no reference to the tenure, whose key it might then have to drop.
    pub(crate) fn renew_once_more(&self, relay: &Relay, until: &dyn Fn() -> Option<u64>) {
        let index = relay.tag.slot();
        let once_more = self.time().now().saturating_add(self.terms.third + 1);
        // Read the old limit first. If it is that of a later call or tenure, the checks below notice.
        let plan = self.roster.plan(index);
        let seen = plan.limit();
        let is_same = relay.tag.has_generation(self.roster.notes(index).generation());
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
