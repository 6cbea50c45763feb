//! Drives the state: applies responses and timers to it under its lock, and performs the effects outside the lock.

use core::any::Any;
use core::hash::BuildHasher;
use core::task::Waker;

use super::call::{RemoteCall, SendContext, TimingTicks};
use super::state::{Change, Effects, RemoteState};
use crate::clock::Clock;
use crate::engine::state::Engine;
use crate::grantor::Grantor;
use crate::grantor::message::{Answer, Client, Message};
use crate::holder::role::Role;
use crate::holder::state::LeasesState;
use crate::holder::time::base::Timebase;
use crate::holder::time::timer::Timer;
use crate::id::HolderId;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_once::OnceLock;
use crate::sync::wake::{wake_all, weak_waker};

/// A table whose leases are granted elsewhere.
pub(super) struct Remote<K: Key, S, C> {
    pub(super) local: Arc<Engine<K, S, C>>,
    pub(super) grantor: Box<dyn Grantor<K>>,
    /// [`Grantor::pools`], read once so that all steps of a request agree.
    pub(super) pools: bool,
    timing: TimingTicks,
    pub(super) own: Weak<Self>,
    pub(super) leases: OnceLock<Weak<LeasesState<K>>>,
    pub(super) state: Lock<RemoteState<K>>,
    /// When [`run`](Self::run) is called next.
    next_run: Lock<Timer>,
}

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    pub(super) fn new(local: Arc<Engine<K, S, C>>, grantor: Box<dyn Grantor<K>>) -> Arc<Self> {
        Arc::new_cyclic(|own| Self {
            state: Lock::new(RemoteState::new(local.rate)),
            timing: TimingTicks::new(grantor.timing(), local.rate),
            pools: grantor.pools(),
            local,
            grantor,
            own: own.clone(),
            leases: OnceLock::new(),
            next_run: Lock::new(Timer::default()),
        })
    }

    /// Returns a waker that tells a holder that its lease was revoked or has ended.
    pub(super) fn end_notice(&self, id: HolderId) -> Waker {
        let scope = self.state.lock().tenures.get(&id).and_then(|tenure| tenure.scope.clone());
        match scope.as_ref().and_then(|scope| scope.end_notice.get()) {
            Some(notice) => notice(id),
            None => end_notice(self.leases.get().cloned().unwrap_or_default(), id),
        }
    }

    /// Returns the text under which the grantor stores a role of a key. `None`: the role is plain, or unsupported.
    pub(super) fn derived_key(&self, key: &K, role: Role) -> Option<String> {
        if role == Role::Plain {
            return None;
        }
        let text = (key as &dyn Any).downcast_ref::<String>().cloned();
        Some(role.stored_key(&text.or_else(|| self.grantor.key_text(key))?))
    }

    /// Returns a new call about a role of a key. A derived key replaces a `String`, and accompanies any other type.
    pub(super) fn call(&self, mut key: K, role: Role, sender: Option<HolderId>) -> RemoteCall<K> {
        let mut derived = self.derived_key(&key, role);
        if let Some(text) = (&mut key as &mut dyn Any).downcast_mut::<String>() {
            derived.take().into_iter().for_each(|derived| *text = derived);
        }
        let mut call = RemoteCall::new(Arc::new(key), sender);
        call.stored_key = derived.map(Arc::from);
        call
    }

    /// Returns what messages are made with at present.
    pub(super) fn ctx(&self) -> SendContext<K> {
        SendContext { client: self.own.clone(), now: self.local.clock.now(), timing: self.timing }
    }

    /// Changes the state under its lock, and then performs the effects.
    pub(super) fn update(
        &self,
        change: impl FnOnce(&mut RemoteState<K>, &SendContext<K>) -> Effects<K>,
    ) {
        let ctx = self.ctx();
        let mut state = self.state.lock();
        let mut effects = change(&mut state, &ctx);
        if !state.settling.is_empty() && (state.settling_scopes > 0 || state.is_settled(None)) {
            effects.wakers.extend(state.settling.take());
        }
        let next = state.next();
        drop(state);
        self.perform(effects);
        if let Some(next) = next {
            self.run_at(next);
        }
    }

    /// Changes the leases in the table, wakes tasks, and sends messages.
    fn perform(&self, effects: Effects<K>) {
        let Effects { changes, requests, wakers, notices, dropped } = effects;
        for (grant, change) in changes {
            // A lease that is over by now stays so.
            match change {
                Change::Extend { until, ahead } => {
                    let _ = self.local.renew_until(grant, until, None, ahead);
                }
                Change::Revoke(until) => {
                    self.local.revoke_grant(grant, until);
                }
                Change::End => {
                    let _ = self.local.release_slow(grant, None);
                }
            }
        }
        wakers.into_iter().for_each(|waker| self.wake(waker));
        for id in notices {
            self.wake(self.end_notice(id));
        }
        drop(dropped);
        requests.into_iter().for_each(|request| self.grantor.submit(request));
    }

    /// Wakes a task on the thread that sweeps the table. If there is none, this thread wakes it.
    fn wake(&self, waker: Waker) {
        let sweeper = &self.local.sweeper_thread;
        if sweeper.is_started() && !sweeper.is_by_hand() {
            self.local.timers.set(0, waker);
        } else {
            wake_all([waker]);
        }
    }

    /// Sets a timer that calls [`run`](Self::run) at a tick, or before.
    fn run_at(&self, tick: u64) {
        let (time, now): (Arc<dyn Timebase>, _) = (self.local.clone(), self.local.clock.now());
        let waker = || weak_waker(self.own.clone(), |remote| remote.run());
        self.next_run.lock().set_renewal(&time, now, tick, waker);
    }

    /// Sends the messages that are due, and ends the leases that are over.
    fn run(&self) {
        self.next_run.lock().clear();
        self.update(RemoteState::run);
    }
}

/// Returns a waker that tells a holder of `leases` that its lease was revoked or has ended.
pub(super) fn end_notice<K: Key>(leases: Weak<LeasesState<K>>, id: HolderId) -> Waker {
    weak_waker(leases, move |leases| {
        if let Some(tenure) = leases.tenure(id).filter(|tenure| tenure.granted().is_some()) {
            // If it is over, this ends the tenure, and wakes the futures that wait for its end.
            if tenure.left().is_ok() {
                // It is being revoked, and ends earlier.
                tenure.report_end();
            }
        }
    })
}

impl<K: Key, S, C> Client<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn now(&self) -> u64 {
        self.local.clock.now()
    }

    fn receive(&self, message: &Message<K>, answer: Answer) {
        self.update(|state, ctx| state.receive(message, answer, ctx));
    }

    fn queued(&self, message: &Message<K>) {
        self.state.lock().queued(message);
    }

    fn renew_now(&self, message: &Message<K>) {
        self.update(|state, ctx| state.renew_now(message, ctx));
    }
}
