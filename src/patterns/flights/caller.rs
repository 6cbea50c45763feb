//! One caller's part in a flight: joining, waiting, taking over and sharing the result.
//!
//! A flight's *leader* is the caller that has the key's lease. The others are *followers*. However many follow, the
//! flight has a single [`Request`] in the lease's queue, which belongs to none of them. When the leader's lease ends, that
//! request is granted and wakes all followers, and the first to run takes the lease. So a follower that is never polled
//! again delays nobody.
//!
//! While a flight has followers and no result, one of these holds: its request is queued, a follower is polling it, or all
//! followers have been woken and the first to run will send a new one.
//!
//! Wakers, requests and results are woken, polled, cloned and dropped outside the stripe's lock.

use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};

use slab::Slab;

use crate::holder::{Acquire, AcquireError, Holder, Lease, Wakers, wake_all};
use crate::patterns::hash_index::HashIndex;
use crate::patterns::striped::Striped;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::sync::wake::weak_waker;

/// An idle stripe keeps room for this many flights.
const KEPT_CAPACITY: usize = 16;

/// What the clones of a `Flights` share.
pub(super) struct Shared<K: Key, T> {
    pub(super) holder: Holder<K>,
    pub(super) stripes: Striped<Stripe<K, T>>,
}

/// The flights of some keys.
pub(super) struct Stripe<K: Key, T> {
    /// The flights that new callers join.
    pub(super) open: HashIndex<(K, usize)>,
    /// All flights that have callers.
    flights: Slab<Flight<K, T>>,
}

impl<K: Key, T> Default for Stripe<K, T> {
    fn default() -> Self {
        Self { open: HashIndex::default(), flights: Slab::new() }
    }
}

impl<K: Key, T> Stripe<K, T> {
    /// Stops new callers from joining a flight. The key may have a newer one, after `forget`.
    fn close(&mut self, hash: u64, index: usize) -> Option<(K, usize)> {
        self.open.remove(hash, |open| open.1 == index)
    }
}

struct Flight<K: Key, T> {
    callers: usize,
    followers: usize,
    wakers: Wakers,
    result: Option<Arc<T>>,
    request: Request<K>,
    /// The request was woken after a follower last took it.
    is_due: bool,
}

/// A flight's request for the next lease.
enum Request<K: Key> {
    Unsent,
    /// A follower has taken it out, to poll it without the lock.
    Taken,
    /// With the waker that it is polled with.
    Queued(Acquire<K>, Waker),
}

impl<K: Key, T> Flight<K, T> {
    /// Takes the request if it needs a poll.
    fn take_request(&mut self) -> Option<Request<K>> {
        let needs_poll = match self.request {
            Request::Unsent => true,
            Request::Taken => false,
            Request::Queued(..) => self.is_due,
        };
        needs_poll.then(|| {
            self.is_due = false;
            mem::replace(&mut self.request, Request::Taken)
        })
    }

    /// Removes a queued request, for the caller to drop.
    fn withdraw(&mut self) -> Option<Request<K>> {
        matches!(self.request, Request::Queued(..))
            .then(|| mem::replace(&mut self.request, Request::Unsent))
    }
}

impl<K: Key, T> Shared<K, T> {
    /// Wakes a flight's callers when its request can make progress. It is harmless if the index has been reused.
    fn wake_flight(&self, hash: u64, index: usize) {
        let mut stripe = self.stripes.get(hash).lock();
        let Some(flight) = stripe.flights.get_mut(index) else { return };
        flight.is_due = true;
        let wakers = flight.wakers.take();
        drop(stripe);
        wake_all(wakers);
    }
}

/// How a follower's wait ends.
pub(super) enum Turn<K: Key, T> {
    Lead(Lease<K>),
    Done(Arc<T>),
}

#[derive(Clone, Copy, PartialEq)]
enum Part {
    Follows,
    /// A follower that has taken the request.
    Polls,
    /// It has been granted the lease, which may have ended since.
    Leads,
    Left,
}

/// A member of a flight. Dropping it leaves the flight.
pub(super) struct Caller<'a, K: Key, T> {
    shared: &'a Arc<Shared<K, T>>,
    key: K,
    hash: u64,
    index: usize,
    part: Part,
    waker_index: Option<usize>,
}

impl<'a, K: Key, T: Send + Sync + 'static> Caller<'a, K, T> {
    /// Joins the key's open flight, or starts one.
    pub(super) fn join(
        shared: &'a Arc<Shared<K, T>>,
        key: K,
        max_waiters: usize,
    ) -> Result<Self, AcquireError> {
        let hash = shared.stripes.hash(&key);
        let mut stripe = shared.stripes.get(hash).lock();
        let Stripe { open, flights } = &mut *stripe;
        let (index, part) = if let Some(&mut (_, index)) = open.find(hash, |open| open.0 == key) {
            let flight = &mut flights[index];
            // If nobody leads yet, one of the followers is about to.
            if flight.followers - usize::from(flight.followers == flight.callers) >= max_waiters {
                return Err(AcquireError::QueueFull);
            }
            flight.callers += 1;
            flight.followers += 1;
            (index, Part::Follows)
        } else {
            // First, so that nothing has changed if a method of the key panics.
            open.insert(hash, (key.clone(), flights.vacant_key()));
            let (wakers, request) = (Wakers::default(), Request::Taken);
            let flight =
                Flight { callers: 1, followers: 1, wakers, result: None, request, is_due: false };
            (flights.insert(flight), Part::Polls)
        };
        Ok(Self { shared, key, hash, index, part, waker_index: None })
    }

    /// Waits for the flight's result or for the lease.
    pub(super) fn poll_turn(&mut self, waker: &Waker) -> Poll<Result<Turn<K, T>, AcquireError>> {
        loop {
            let request = if self.part == Part::Polls {
                // This caller has just started the flight.
                Request::Unsent
            } else {
                match self.watch(waker, Flight::take_request) {
                    Ok(Some(request)) => request,
                    Ok(None) => return Poll::Pending,
                    Err(result) => return Poll::Ready(Ok(Turn::Done(result))),
                }
            };
            self.part = Part::Polls;
            let polled = self.poll_request(request);
            let mut stripe = self.stripe().lock();
            let flight = &mut stripe.flights[self.index];
            (self.part, flight.request) = (Part::Follows, Request::Unsent);
            match polled {
                // The leader has finished meanwhile, so a lease is not needed. The next round finds the result.
                _ if flight.result.is_some() => drop(stripe),
                // The next round takes it again if it was woken meanwhile.
                Err(queued) => flight.request = queued,
                Ok(granted) => {
                    if granted.is_ok() {
                        self.part = Part::Leads;
                        flight.followers -= 1;
                    }
                    // One of the others sends the next request.
                    let wakers = flight.wakers.take();
                    drop(stripe);
                    wake_all(wakers);
                    return Poll::Ready(granted.map(Turn::Lead));
                }
            }
        }
    }

    /// Returns the request's response, or the request if it is still queued.
    fn poll_request(
        &self,
        request: Request<K>,
    ) -> Result<Result<Lease<K>, AcquireError>, Request<K>> {
        let poll = |acquire: &mut Acquire<K>, waker: &Waker| {
            Pin::new(acquire).poll(&mut Context::from_waker(waker))
        };
        let (mut acquire, alarm) = if let Request::Queued(acquire, alarm) = request {
            (acquire, alarm)
        } else {
            // An uncontended request needs no waker.
            let mut acquire = self.shared.holder.acquire(&self.key);
            if let Poll::Ready(granted) = poll(&mut acquire, Waker::noop()) {
                return Ok(granted);
            }
            let (shared, hash, index) = (Arc::downgrade(self.shared), self.hash, self.index);
            (acquire, weak_waker(shared, move |shared| shared.wake_flight(hash, index)))
        };
        match poll(&mut acquire, &alarm) {
            Poll::Ready(granted) => Ok(granted),
            Poll::Pending => Err(Request::Queued(acquire, alarm)),
        }
    }

    /// Waits for the result of a successor.
    pub(super) fn poll_result(&mut self, waker: &Waker) -> Poll<Arc<T>> {
        self.watch(waker, |_| ()).err().map_or(Poll::Pending, Poll::Ready)
    }

    /// Registers the waker and calls `then` under the same lock. If the flight has a result, leaves and returns that.
    fn watch<R>(&mut self, waker: &Waker, then: fn(&mut Flight<K, T>) -> R) -> Result<R, Arc<T>> {
        // Holds the clone to register, and then the waker that it has replaced.
        let mut spare = self.waker_index.is_none().then(|| waker.clone());
        loop {
            let mut stripe = self.stripe().lock();
            let flight = &mut stripe.flights[self.index];
            if let Some(result) = flight.result.clone() {
                let _garbage = self.leave(&mut stripe);
                drop(stripe);
                return Err(result);
            }
            if let Some(waker) = spare.take() {
                spare = flight.wakers.keep(&mut self.waker_index, waker);
            } else if !flight.wakers.has(self.waker_index, waker) {
                drop(stripe);
                spare = Some(waker.clone());
                continue;
            }
            let output = then(flight);
            drop(stripe);
            drop(spare);
            return Ok(output);
        }
    }

    /// Ends the fill of a leader, and returns what its caller gets. The value is shared only if the lease is still valid:
    /// a late fill may have failed for no other reason than the lost lease.
    pub(super) fn finish(mut self, lease: Lease<K>, value: T) -> T
    where
        T: Clone,
    {
        let is_valid = lease.check().is_ok();
        let mut stripe = self.stripe().lock();
        let flight = &mut stripe.flights[self.index];
        if flight.result.is_some() || !is_valid || flight.callers == 1 {
            let result = flight.result.clone();
            let garbage = self.leave(&mut stripe);
            drop(stripe);
            drop((garbage, lease));
            return result.map_or(value, Arc::unwrap_or_clone);
        }
        let result = flight.result.insert(Arc::new(value)).clone();
        let (request, wakers) = (flight.withdraw(), flight.wakers.take());
        let key = stripe.close(self.hash, self.index);
        let garbage = self.leave(&mut stripe);
        drop(stripe);
        wake_all(wakers);
        // The request first, or it would be granted.
        drop((request, lease, key, garbage));
        Arc::unwrap_or_clone(result)
    }
}

impl<'a, K: Key, T> Caller<'a, K, T> {
    fn stripe(&self) -> &'a Lock<Stripe<K, T>> {
        self.shared.stripes.get(self.hash)
    }

    /// Leaves the flight, and removes it if this was its last caller. Returns what must be dropped after unlocking.
    fn leave(&mut self, stripe: &mut Stripe<K, T>) -> impl Sized + use<K, T> {
        let flight = &mut stripe.flights[self.index];
        flight.callers -= 1;
        flight.followers -= usize::from(mem::replace(&mut self.part, Part::Left) != Part::Leads);
        let waker = flight.wakers.leave(&mut self.waker_index);
        let request = if flight.followers == 0 { flight.withdraw() } else { None };
        let last = (flight.callers == 0).then(|| {
            let removed = (stripe.close(self.hash, self.index), stripe.flights.remove(self.index));
            if stripe.flights.is_empty() && stripe.flights.capacity() > KEPT_CAPACITY {
                *stripe = Stripe::default();
            }
            removed
        });
        (waker, request, last)
    }
}

impl<K: Key, T> Drop for Caller<'_, K, T> {
    fn drop(&mut self) {
        if self.part == Part::Left {
            return;
        }
        let mut stripe = self.stripe().lock();
        let mut wakers = Vec::new();
        if self.part == Part::Polls {
            // A method of the key has panicked, and the request is gone. Another follower sends the next one.
            let flight = &mut stripe.flights[self.index];
            (flight.request, wakers) = (Request::Unsent, flight.wakers.take());
        }
        let _garbage = self.leave(&mut stripe);
        drop(stripe);
        wake_all(wakers);
    }
}
