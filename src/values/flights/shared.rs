//! The flights of all keys, and what happens to them without a caller: grants and timers.

use core::borrow::Borrow;
use core::hash::Hash;
use core::task::Waker;
use core::time::Duration;

use super::flight::{Deferred, Flight, SPARE_WAKES, Solo};
use super::stripe::{Entry, FlightId, Stripe};
use crate::key::Key;
use crate::leases::{Holder, Leases, Listener, Phase};
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::sync::wake::{wake_all, weak_waker};
use crate::values::striped::Striped;

/// An offer waits this long for the followers that it has woken, or for a sixteenth of the term if that is less.
const OFFER_MAX: Duration = Duration::from_millis(100);
/// No holder can have a longer term, so one that is longer stands for the longest that the leases allow.
const TERM_MAX: Duration = Duration::from_mins(13 * 24 * 60 * 4 / 5);

/// What the clones of a `Flights` share.
pub(super) struct Shared<K: Key, T> {
    pub(super) leases: Leases<K>,
    pub(super) holder: Holder<K>,
    /// In ticks.
    term: u64,
    /// The spare wake-ups that each caller brings to its flight.
    pub(super) spare_wakes: usize,
    stripes: Striped<Stripe<K, T>>,
    /// One listener for all fills, so that those of different keys share no lock.
    shutdown: Lock<Listener>,
}

impl<K: Key, T> Shared<K, T> {
    pub(super) fn len(&self) -> usize {
        self.stripes.iter().map(|stripe| stripe.lock().open).sum()
    }

    pub(super) fn forget<Q: Hash + Eq + ?Sized>(&self, key: &Q)
    where
        K: Borrow<Q>,
    {
        let hash = self.stripes.hash(key);
        let mut stripe = self.stripes.get(hash).lock();
        if let Some(id) = stripe.find(hash, key) {
            stripe.change(id, self.spare_wakes, Flight::forget);
        }
    }

    /// Calls `join` with the key's flight. If it has none, this starts a solo for the caller instead, and returns `None`.
    #[inline]
    pub(super) fn enter<R>(
        &self,
        key: &K,
        join: impl FnOnce(&mut Flight<K, T>) -> R,
    ) -> (FlightId, Option<R>) {
        let hash = self.stripes.hash(key);
        let mut stripe = self.stripes.get(hash).lock();
        match stripe.find(hash, key) {
            Some(id) => (id, stripe.change(id, self.spare_wakes, join)),
            None => (stripe.insert(hash, key.clone()), None),
        }
    }

    /// Returns a clone of the key of a flight that has a caller.
    pub(super) fn key(&self, id: FlightId) -> K {
        self.stripes.get(id.hash).lock().key(id).expect("a flight outlives its callers").clone()
    }

    /// Changes a flight under its lock if it is still a solo. Only its caller may do that.
    #[inline]
    pub(super) fn update_solo<R>(
        &self,
        id: FlightId,
        change: impl FnOnce(&mut Solo<K>) -> R,
    ) -> Option<R> {
        self.stripes.get(id.hash).lock().solo(id).map(change)
    }

    /// Removes a flight if it is still a solo. Only its caller may do that.
    #[inline]
    pub(super) fn take_solo(&self, id: FlightId) -> Option<Entry<K, T>> {
        let mut stripe = self.stripes.get(id.hash).lock();
        stripe.solo(id)?;
        Some(stripe.remove(id))
    }

    /// Changes a flight under its lock, and removes it if no caller is left. Returns `None` if it is gone.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn update<R>(
        &self,
        id: FlightId,
        change: impl FnOnce(&mut Flight<K, T>, &mut Deferred<K, T>) -> R,
    ) -> Option<R> {
        let mut deferred = Deferred::default();
        let mut stripe = self.stripes.get(id.hash).lock();
        let (output, is_empty) = stripe.change(id, self.spare_wakes, |flight| {
            (change(flight, &mut deferred), flight.is_empty())
        })?;
        if is_empty {
            let _entry = stripe.remove(id);
            drop(stripe);
        }
        Some(output)
    }
}

impl<K: Key, T: Send + Sync + 'static> Shared<K, T> {
    pub(super) fn new(leases: Leases<K>, name: Arc<str>, term: Duration) -> Arc<Self> {
        let max_term = leases.rate().duration_floor(leases.timebase().ticks_at_most(Duration::MAX));
        // The holder's margins take the other fifth.
        let term = if term > TERM_MAX { max_term * 4 / 5 } else { term };
        let (holder, term) = (leases.holder(name, term), leases.rate().ticks_floor(term));
        let (stripes, shutdown) = (Striped::default(), Lock::new(leases.shutdown()));
        let driver = leases.timebase().driver();
        let may_stand_still = driver.is_simulated || !driver.is_system_time;
        let spare_wakes = if may_stand_still { SPARE_WAKES } else { 0 };
        let shared = Arc::new(Self { leases, holder, term, spare_wakes, stripes, shutdown });
        shared.watch_shutdown();
        shared
    }

    /// Tells all flights if the leases are closed, and otherwise waits for that. A flight that starts after its stripe was
    /// visited gets no lease.
    fn watch_shutdown(self: &Arc<Self>) {
        let again = weak_waker(Arc::downgrade(self), Self::watch_shutdown);
        if let Phase::Open = self.shutdown.lock().poll(&again) {
            return;
        }
        for stripe in self.stripes.iter() {
            let leaders = stripe.lock().close();
            wake_all(leaders);
        }
    }
}

// A late wake-up may reach another flight with the same index. None of these harms that flight.
impl<K: Key, T: Send + Sync + 'static> Shared<K, T> {
    pub(super) fn waker(self: &Arc<Self>, id: FlightId, act: fn(&Arc<Self>, FlightId)) -> Waker {
        weak_waker(Arc::downgrade(self), move |shared| act(shared, id))
    }

    /// Records that the flight's request can make progress, and offers it.
    pub(super) fn wake_request(self: &Arc<Self>, id: FlightId) {
        self.offer_after(id, Flight::mark_due);
    }

    /// Wakes followers to poll the flight's request. If one is polling it already, that one offers it afterwards.
    pub(super) fn offer(self: &Arc<Self>, id: FlightId) {
        self.offer_after(id, |_| ());
    }

    /// Changes the flight and offers its request under one lock, so that no follower takes a grant ahead of the heir.
    fn offer_after(self: &Arc<Self>, id: FlightId, change: fn(&mut Flight<K, T>)) {
        let ticks = self.leases.rate().ticks_floor(OFFER_MAX).min(self.term / 16);
        let until = self.leases.now().saturating_add(ticks);
        self.update(id, |flight, deferred| {
            change(flight);
            if flight.offer(deferred) {
                let to_all = || self.waker(id, |it, id| _ = it.update(id, Flight::wake_followers));
                flight.offer_timer.set(self.leases.timebase(), until, to_all);
            }
        });
    }

    /// Renews the current leader's lease, and repeats that until it covers the flight's allowance. It has a timer of its
    /// own, because the fill's calls of `renew` and `renew_for` replace those of the lease.
    pub(super) fn renew_leader(self: &Arc<Self>, id: FlightId) {
        let now = self.leases.now();
        let lease = self.update(id, |flight, _| {
            flight.renewal_timer.clear();
            let until = flight.allowed_until().filter(|until| *until > now)?;
            if until - now > self.term {
                let next = now.saturating_add((self.term / 3).max(1));
                let again = || self.waker(id, Self::renew_leader);
                flight.renewal_timer.set(self.leases.timebase(), next, again);
            }
            flight.current_lease()
        });
        if let Some(lease) = lease.flatten() {
            lease.extend();
        }
    }
}
