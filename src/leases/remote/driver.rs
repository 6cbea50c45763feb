//! Drives the state: applies responses and timers to it under its lock, and performs the effects outside the lock.

use core::any::Any;
use core::hash::BuildHasher;
use core::mem;
use core::task::Waker;
use core::time::Duration;
use std::borrow::Cow;

use super::call::{RemoteCall, SendContext, TimingTicks};
use super::own_state::OwnState;
use super::state::{Effects, RemoteState};
use crate::clock::{Clock, TickRate};
use crate::grantor::message::{Answer, Client, Message};
use crate::grantor::{Grantor, Request};
use crate::id::HolderId;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::leases::common::error::AcquireError;
use crate::leases::common::role::Role;
use crate::sync::Lock;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::wake::{wake_all, weak_waker};
use crate::table::engine::state::Engine;
use crate::timers::{Reading, Timebase, Timer};

/// A connection to a grantor.
pub(crate) struct Remote<K: Key> {
    pub(super) time: Arc<dyn Timebase>,
    pub(super) rate: TickRate,
    /// Hashes a key with the table's hasher. Fails if the key was acquired from the table directly.
    pub(super) hash_key: HashKey<K>,
    /// The table's bound on keys, which applies to the plain leases of this process.
    pub(super) max_capacity: usize,
    pub(super) grantor: Arc<dyn Grantor<K>>,
    /// [`Grantor::pools`], read once so that all steps of a request agree.
    pub(super) pools: bool,
    timing: TimingTicks,
    own: Weak<Self>,
    pub(super) state: OwnState<K>,
    /// When [`run`](Self::run) is called next.
    next_run: Lock<Timer>,
}

type HashKey<K> = Box<dyn Fn(&K) -> Result<u64, AcquireError> + Send + Sync>;

impl<K: Key> Remote<K> {
    /// Creates a connection with the default hasher and no bound on keys.
    pub(super) fn new(time: Arc<dyn Timebase>, grantor: Box<dyn Grantor<K>>) -> Arc<Self> {
        let hasher = DefaultHashBuilder::default();
        Self::with(time, Box::new(move |key| Ok(hasher.hash_one(key))), usize::MAX, grantor)
    }

    /// Creates a connection that uses the clock, timers, hasher and limits of a table. It stores nothing in the table.
    pub(super) fn on_table<S, C>(
        table: Arc<Engine<K, S, C>>,
        grantor: Box<dyn Grantor<K>>,
    ) -> Arc<Self>
    where
        S: BuildHasher + Send + Sync + 'static,
        C: Clock,
    {
        let (time, max_capacity) = (table.clone(), table.max_capacity);
        let hash_key = Box::new(move |key: &K| match table.inspect(key) {
            None => Ok(table.hasher.inner.hash_one(key)),
            Some(_) => Err(AcquireError::Failed(
                "the table of this process has leases of its own: give the grantor another one"
                    .into(),
            )),
        });
        Self::with(time, hash_key, max_capacity, grantor)
    }

    fn with(
        time: Arc<dyn Timebase>,
        hash_key: HashKey<K>,
        max_capacity: usize,
        grantor: Box<dyn Grantor<K>>,
    ) -> Arc<Self> {
        let rate = time.rate();
        let max_term = time.ticks_at_most(Duration::MAX);
        Arc::new_cyclic(|own| Self {
            time,
            rate,
            hash_key,
            max_capacity,
            state: OwnState::new(rate),
            timing: TimingTicks::new(grantor.timing(), rate, max_term),
            pools: grantor.pools(),
            grantor: grantor.into(),
            own: own.clone(),
            next_run: Lock::new(Timer::default()),
        })
    }

    pub(super) fn to_arc(&self) -> Arc<Self> {
        self.own.upgrade().expect("it was called by a reference")
    }

    /// Returns the text under which the grantor stores a role of a key. `None`: the role is plain, or unsupported.
    pub(super) fn derived_key(&self, key: &K, role: Role) -> Option<String> {
        if role == Role::Plain {
            return None;
        }
        Some(role.stored_key(&self.key_text(key)?))
    }

    /// Returns the text under which the grantor stores a plain lease of a key, if that is known.
    pub(super) fn key_text<'k>(&self, key: &'k K) -> Option<Cow<'k, str>> {
        match (key as &dyn Any).downcast_ref::<String>() {
            Some(text) => Some(Cow::Borrowed(text)),
            None => self.grantor.key_text(key).map(Cow::Owned),
        }
    }

    /// Returns a new call about a role of a key. A derived key replaces a `String`, and accompanies any other type.
    pub(super) fn call(&self, mut key: K, role: Role, sender: Option<HolderId>) -> RemoteCall<K> {
        let mut derived = self.derived_key(&key, role);
        if let Some(text) = (&mut key as &mut dyn Any).downcast_mut::<String>()
            && let Some(derived) = derived.take()
        {
            *text = derived;
        }
        RemoteCall::new(Arc::new(key), derived.map(Arc::from), sender)
    }

    /// Returns what messages are made with at present.
    pub(super) fn ctx(&self) -> SendContext<K> {
        SendContext { client: self.own.clone(), now: self.time.now(), timing: self.timing }
    }

    /// Changes the state under its lock, and then performs the effects.
    pub(super) fn update<R>(
        &self,
        change: impl FnOnce(&mut RemoteState<K>, &SendContext<K>) -> R,
    ) -> R {
        let ctx = self.ctx();
        let mut state = self.state.lock();
        let result = change(&mut state, &ctx);
        let mut effects = mem::replace(&mut state.effects, Effects::new());
        if !state.settling.is_empty() && (state.settling_scopes > 0 || state.is_settled(None)) {
            effects.wakers.extend(state.settling.take());
        }
        let next = state.next();
        drop(state);
        self.perform(effects);
        if let Some(next) = next {
            self.run_at(next);
        }
        result
    }

    /// Wakes tasks, and sends messages.
    fn perform(&self, effects: Effects<K>) {
        let Effects { requests, wakers, tenures, keys } = effects;
        wakers.into_iter().for_each(|waker| self.wake(waker));
        drop((tenures, keys));
        requests.into_iter().for_each(|request| self.submit(request));
    }

    /// Passes a message to the grantor.
    fn submit(&self, request: Request<K>) {
        let repeated = match &request {
            Request::Ask(ask) if ask.message.number > 1 => Some(RemoteCall::of(&ask.message)),
            _ => None,
        };
        self.grantor.submit(request);
        // The timer repeats a request, so the requester's release may have overtaken it. This cannot wait for the
        // response, as the leases may be gone by then.
        if let Some(call) = repeated {
            self.update(|state, ctx| state.release_again(&call, ctx));
        }
    }

    /// Wakes a task on the thread that sweeps the table. If there is none, this thread wakes it.
    fn wake(&self, waker: Waker) {
        if self.time.is_swept() && !self.time.is_swept_by_hand() {
            self.time.wake_at(0, waker);
        } else {
            wake_all([waker]);
        }
    }

    /// Sets a timer that calls [`run`](Self::run) at a tick, or before.
    fn run_at(&self, tick: u64) {
        let now = Reading::new(&*self.time);
        let waker = || weak_waker(self.own.clone(), |remote| remote.run());
        self.next_run.lock().set_renewal(&self.time, now, tick, &waker);
    }

    /// Sends the messages that are due, and ends the leases that are over.
    fn run(&self) {
        if self.state.is_inherited() {
            return;
        }
        self.next_run.lock().clear();
        self.update(RemoteState::run);
    }
}

impl<K: Key> Drop for Remote<K> {
    fn drop(&mut self) {
        if self.state.is_inherited() {
            // The grantor's destructor may end the parent's session, through a socket that both processes share.
            mem::forget(self.grantor.clone());
        }
    }
}

impl<K: Key> Client<K> for Remote<K> {
    fn now(&self) -> u64 {
        self.time.now()
    }

    fn receive(&self, message: &Message<K>, answer: Answer) {
        // A child would take a grant for its parent as unwanted, and release it.
        if !self.state.is_inherited() {
            self.update(|state, ctx| state.receive(message, answer, ctx));
        }
    }

    fn queued(&self, message: &Message<K>) {
        let ctx = self.ctx();
        let must_release = !self.state.is_inherited() && self.state.lock().queued(message, &ctx);
        if must_release {
            // The timer sends it, as the grantor may hold a lock that `submit` needs.
            self.run_at(ctx.now);
        }
    }

    fn renew_now(&self, message: &Message<K>) {
        self.update(|state, ctx| state.renew_now(message, ctx));
    }
}
