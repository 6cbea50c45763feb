//! Keeps the leases that `acquire_all` has so far, while it waits for the next, at a constant cost for each wait.
//!
//! [`Lease::renew_until`] prolongs its lease for every wait, which would be quadratic here. Instead each lease is *enrolled*
//! once. A task that hangs must still lose its leases, so each wake-up arms one watchdog timer, which lets go of them all
//! unless the task is polled within a third of the term. In case its executor is blocked, it is also woken once per term.

use core::future::{Future, poll_fn};
use core::mem;
use core::pin::pin;
use core::task::{Context, Poll, Waker};

use super::lease::Lease;
use crate::holder::common::error::Lost;
use crate::holder::state::{HolderState, Keeping, WeakTenure};
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::sync::wake::weak_waker;
use crate::time::{Timebase, Timer};

/// How many leases are added between two readings of the clock.
const CLOCK_EVERY: usize = 16;

pub(in crate::holder) struct Kept<'a, K: Key> {
    holder: &'a HolderState<K>,
    leases: Vec<Lease<K>>,
    /// The waker indices of the enrolled leases, which are the first ones.
    enrolled: Vec<Option<usize>>,
    /// When the other leases were last renewed.
    renewed_at: u64,
    /// Created by the first wait.
    relay: Option<Arc<Relay<K>>>,
}

/// Passes wake-ups on to the task.
struct Relay<K: Key> {
    time: Arc<dyn Timebase>,
    patience: u64,
    on_event: Waker,
    on_loss: Waker,
    on_hang: Waker,
    state: Lock<RelayState<K>>,
}

struct RelayState<K: Key> {
    /// `None` from a wake-up until the next poll, and once `tenures` is cleared for good.
    task: Option<Waker>,
    /// Probes a task that waits, and lets go of the leases of one that was woken.
    timer: Timer,
    tenures: Vec<WeakTenure<K>>,
    /// A lease may be lost or no longer renewed, so the task must enrol all of them again.
    is_stale: bool,
}

impl<'a, K: Key> Kept<'a, K> {
    pub(in crate::holder) fn new(holder: &'a HolderState<K>) -> Self {
        let renewed_at = holder.time().now();
        Self { holder, leases: Vec::new(), enrolled: Vec::new(), renewed_at, relay: None }
    }

    pub(in crate::holder) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(in crate::holder) fn has_waited(&self) -> bool {
        self.relay.is_some()
    }

    /// Adds a lease. During a long run of grants without a wait, this also renews the earlier ones.
    pub(in crate::holder) fn push(&mut self, lease: Lease<K>) -> Result<(), Lost> {
        self.leases.push(lease);
        let clock = self.holder.time();
        if self.len() % CLOCK_EVERY == 0
            && clock.now().saturating_sub(self.renewed_at) >= self.holder.terms.third
        {
            for lease in &mut self.leases[self.enrolled.len()..] {
                lease.renew()?;
            }
            self.renewed_at = clock.now();
        }
        Ok(())
    }

    /// Waits for an event, or fails as soon as a lease is lost or revoked.
    pub(in crate::holder) async fn during<F: Future>(
        &mut self,
        event: F,
    ) -> Result<F::Output, Lost> {
        let mut event = pin!(event);
        let first = event.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(output) = first {
            return Ok(output);
        }
        poll_fn(|cx| event.as_mut().poll(&mut Context::from_waker(self.enrol(cx.waker())?)).map(Ok))
            .await
    }

    /// Disarms the watchdog, enrols the new leases, and returns the waker for the event.
    fn enrol(&mut self, task: &Waker) -> Result<&Waker, Lost> {
        let relay = self.relay.get_or_insert_with(|| Relay::new(self.holder));
        let (task, known) = (task.clone(), self.enrolled.len());
        let has_probes = self.holder.leases.keeping != Keeping::Timers && !self.leases.is_empty();
        let probe_at =
            has_probes.then(|| relay.time.now().saturating_add(3 * self.holder.terms.third));
        let mut state = relay.state.lock();
        let replaced = state.task.replace(task);
        state.timer.clear();
        if let Some(tick) = probe_at {
            state.timer.set(&relay.time, tick, || relay.on_event.clone());
        }
        let from = if mem::take(&mut state.is_stale) { 0 } else { known };
        let new_tenures = self.leases[known..].iter().map(Lease::tenure);
        state.tenures.extend(new_tenures.map(WeakTenure::new));
        drop(state);
        drop(replaced);
        self.enrolled.resize(self.leases.len(), None);
        for (lease, waker_index) in self.leases[from..].iter().zip(&mut self.enrolled[from..]) {
            lease.tenure().watch(waker_index, &relay.on_loss);
            lease.tenure().keep()?;
        }
        Ok(&relay.on_event)
    }

    /// Returns the leases. The caller renews each of them, which ends its prolongation.
    pub(in crate::holder) fn take(&mut self) -> Vec<Lease<K>> {
        if let Some(relay) = &self.relay {
            // A late watchdog must not cancel a `renew_for` of the work.
            let mut state = relay.state.lock();
            state.tenures.clear();
            let task = state.task.take();
            drop(state);
            drop(task);
        }
        for (lease, mut waker_index) in self.leases.iter().zip(self.enrolled.drain(..)) {
            lease.tenure().unwatch(&mut waker_index);
        }
        mem::take(&mut self.leases)
    }
}

impl<K: Key> Drop for Kept<'_, K> {
    fn drop(&mut self) {
        self.take();
    }
}

impl<K: Key> Relay<K> {
    fn new(holder: &HolderState<K>) -> Arc<Self> {
        let state = RelayState {
            task: None,
            timer: Timer::default(),
            tenures: Vec::new(),
            is_stale: false,
        };
        Arc::new_cyclic(|relay| {
            let waker = |act: fn(&Self)| weak_waker(relay.clone(), move |relay| act(relay));
            Self {
                time: holder.leases.time.clone(),
                // One tick more, so that it never ties with a renewal that the same sweep has scheduled.
                patience: holder.terms.third.saturating_add(1),
                on_event: waker(Self::wake_task),
                on_loss: waker(Self::report_loss),
                on_hang: waker(Self::let_go),
                state: Lock::new(state),
            }
        })
    }

    fn wake_task(&self) {
        let due = self.time.now().saturating_add(self.patience);
        let mut state = self.state.lock();
        let Some(task) = state.task.take() else { return };
        state.timer.clear();
        state.timer.set(&self.time, due, || self.on_hang.clone());
        drop(state);
        task.wake();
    }

    fn report_loss(&self) {
        self.state.lock().is_stale = true;
        self.wake_task();
    }

    fn let_go(&self) {
        // Holds the lock throughout, so that a task that resumes now enrols its leases afterwards.
        let mut state = self.state.lock();
        if state.task.is_none() {
            state.is_stale = true;
            for tenure in state.tenures.iter().filter_map(WeakTenure::upgrade) {
                tenure.let_go();
            }
        }
    }
}
