//! One caller's part in a flight: joining, waiting, taking over and sharing the result.
//!
//! Each step changes the [`Flight`] under its lock. Between the steps, without a lock, the caller polls the flight's
//! request and runs user code. Only joining hashes and compares the key, so leaving cannot fail.
//!
//! A flight's first caller tries each step on its [`Solo`] first, until it finds that expanded.

use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::borrow::Cow;

use super::cycles::{NestedWait, Node};
use super::flight::{Deferred, Flight, Request, Solo};
use super::shared::Shared;
use super::stripe::FlightId;
use crate::key::Key;
use crate::leases::{Acquire, AcquireError, Cause, Lease, Leases, Watch};
use crate::sync::std_arc::Arc;

/// How a follower's wait ends.
pub(super) enum Outcome<K: Key, T> {
    Lead(Lease<K>),
    Done(Arc<T>),
}

/// What becomes of a leader's result if its lease has ended.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Late {
    Share,
    /// Only its own caller gets it, as it may be an error that only reports the lost lease.
    Keep,
}

/// What a leader finds when it checks its flight.
pub(super) enum News<T> {
    Nothing,
    /// Another leader has finished.
    Done(Arc<T>),
    /// The leases are closed.
    Closed,
}

#[derive(Clone, Copy, PartialEq)]
enum Part {
    Follows,
    /// A follower that has taken the request.
    Polls,
    /// It was granted the lease at this tick.
    Leads(u64),
    Left,
}

/// A member of a flight. Dropping it leaves the flight.
pub(super) struct Caller<'a, K: Key, T> {
    shared: Cow<'a, Arc<Shared<K, T>>>,
    /// `None` once it has gone into a request.
    key: Option<K>,
    id: FlightId,
    seat: usize,
    part: Part,
    /// It has started the flight, and has not yet found it expanded.
    may_be_solo: bool,
    nested: Option<NestedWait>,
}

impl<'a, K: Key, T: Send + Sync + 'static> Caller<'a, K, T> {
    /// Joins the key's flight, or starts one. Also returns the lease if the caller leads at once.
    pub(super) fn join(
        shared: Cow<'a, Arc<Shared<K, T>>>,
        key: K,
        max_waiters: usize,
    ) -> Result<(Self, Option<Lease<K>>), AcquireError> {
        // A full flight still admits one caller if it has no valid leader, and its followers have not taken over. They
        // may have stalled.
        let mut is_leaderless = false;
        let (id, joined) = loop {
            let (id, admitted) = shared.enter(&key, |flight| {
                if flight.waiters() >= max_waiters && !(is_leaderless && flight.is_unattended()) {
                    return Err(flight.is_unattended().then(|| flight.current_lease()));
                }
                let seat = flight.join(shared.spare_wakes);
                Ok((seat, flight.take_request(seat)))
            });
            match admitted.transpose() {
                Ok(joined) => break (id, joined),
                Err(Some(lease)) if lease.as_ref().is_none_or(|it| it.check().is_err()) => {
                    is_leaderless = true;
                }
                Err(_) => return Err(AcquireError::QueueFull),
            }
        };
        let may_be_solo = joined.is_none();
        let (seat, request) = joined.unwrap_or((Solo::<K>::SEAT, Some(Request::Unsent)));
        let part = if request.is_some() { Part::Polls } else { Part::Follows };
        let mut caller = Self { shared, key: Some(key), id, seat, part, may_be_solo, nested: None };
        let lease = request.map_or(Ok(None), |request| caller.advance(request))?;
        Ok((caller, lease))
    }

    /// Waits for the flight's result or for the lease.
    pub(super) fn poll_turn(&mut self, waker: &Waker) -> Poll<Result<Outcome<K, T>, AcquireError>> {
        self.nested = None;
        let (seat, nested) = (self.seat, NestedWait::new(waker));
        let waker = nested.as_ref().map_or_else(|| waker.clone(), NestedWait::waker);
        let polled = self.update(|flight, part, deferred| {
            if let Some(result) = flight.poll(seat, waker, deferred) {
                *part = Part::Left;
                return Err(result);
            }
            Ok(flight.take_request(seat).inspect(|_| *part = Part::Polls))
        });
        let lease = match polled {
            Err(result) => return Poll::Ready(Ok(Outcome::Done(result))),
            Ok(Some(request)) => self.advance(request)?,
            Ok(None) => None,
        };
        if let Some(lease) = lease {
            return Poll::Ready(Ok(Outcome::Lead(lease)));
        }
        if nested.as_ref().is_some_and(|nested| nested.closes_cycle(self.node())) {
            return Poll::Ready(Err(AcquireError::Deadlock));
        }
        // If a result has come meanwhile, it has woken the waker.
        self.nested = nested;
        Poll::Pending
    }

    /// Polls the request that this caller has taken, and puts it back. Returns the lease if the caller leads now.
    #[inline]
    fn advance(&mut self, request: Request<K>) -> Result<Option<Lease<K>>, AcquireError> {
        let lease = match self.poll_request(request) {
            Ok(Ok(lease)) => lease,
            Ok(Err(error)) => {
                // The leader may have finished meanwhile.
                let has_result = self.put_back(Request::Unsent);
                return if has_result { Ok(None) } else { Err(error) };
            }
            Err(queued) => {
                self.put_back(queued);
                return Ok(None);
            }
        };
        // A solo has not queued, so its lease began just now, and that saves reading the clock.
        let began = if self.may_be_solo { lease.began_in_index() } else { None };
        let now = began.unwrap_or_else(|| self.leases().now());
        let mut watch = Some(lease.watch());
        if self.update_solo(|solo| solo.lead = watch.take().map(|watch| (watch, now))).is_some() {
            self.part = Part::Leads(now);
            return Ok(Some(lease));
        }
        Ok(self.lead(watch, now).then_some(lease))
    }

    /// Makes this caller the leader of an expanded flight. Returns `false` if it has got a result instead.
    #[inline(never)]
    fn lead(&mut self, mut watch: Option<Watch<K>>, now: u64) -> bool {
        let seat = self.seat;
        let mut next = None;
        let mut needs_offer = false;
        let has_allowance = loop {
            let has_allowance = self.update(|flight, part, deferred| {
                if next.is_none() && flight.has_other_followers(seat) {
                    return None;
                }
                flight.lead(seat, &mut watch, now);
                *part = if watch.is_none() { Part::Leads(now) } else { Part::Follows };
                needs_offer = flight.put_back(next.take().unwrap_or(Request::Unsent), deferred);
                Some(flight.allowed_until().is_some())
            });
            if let Some(has_allowance) = has_allowance {
                break has_allowance;
            }
            // Queue the request for the next takeover. A follower that was woken to do that could be stranded in this
            // thread's LIFO slot by a fill that blocks. If the request is not queued, the followers send it again.
            next = Some(self.poll_request(Request::Unsent).err().unwrap_or(Request::Unsent));
        };
        if needs_offer {
            self.shared.offer(self.id);
        }
        if has_allowance {
            self.shared.renew_leader(self.id);
        }
        watch.is_none()
    }

    /// Puts back a request that was not granted. Returns whether this caller has a result.
    fn put_back(&mut self, request: Request<K>) -> bool {
        let seat = self.seat;
        let (needs_offer, has_result) = self.update(|flight, part, deferred| {
            *part = Part::Follows;
            (flight.put_back(request, deferred), flight.has_result(seat))
        });
        if needs_offer {
            self.shared.offer(self.id);
        }
        has_result
    }

    /// Returns the request's response, or the request if it is still queued.
    fn poll_request(
        &mut self,
        request: Request<K>,
    ) -> Result<Result<Lease<K>, AcquireError>, Request<K>> {
        let poll = |acquire: &mut Acquire<K>, waker: &Waker| {
            Pin::new(acquire).poll(&mut Context::from_waker(waker))
        };
        let mut queued = if let Request::Queued(queued) = request {
            queued
        } else {
            let key = self.key.take().unwrap_or_else(|| self.shared.key(self.id));
            let mut acquire = self.shared.holder.acquire(key);
            // An uncontended request needs no waker.
            if let Poll::Ready(granted) = poll(&mut acquire, Waker::noop()) {
                return Ok(granted);
            }
            Box::new((acquire, self.shared.waker(self.id, Shared::wake_request)))
        };
        let (acquire, alarm) = &mut *queued;
        match poll(acquire, alarm) {
            Poll::Ready(granted) => Ok(granted),
            Poll::Pending => Err(Request::Queued(queued)),
        }
    }

    /// Checks a leader's flight, and registers a waker for news.
    pub(super) fn poll_news(&mut self, waker: &Waker) -> News<T> {
        let (seat, mut waker) = (self.seat, Some(waker.clone()));
        let is_closed = self.update_solo(|solo| {
            // The replaced waker is dropped after the lock.
            mem::swap(&mut solo.waker, &mut waker);
            solo.is_closed
        });
        if let Some(is_closed) = is_closed {
            return if is_closed { News::Closed } else { News::Nothing };
        }
        let waker = waker.expect("only a solo takes it");
        self.update(|flight, part, deferred| match flight.poll(seat, waker, deferred) {
            Some(result) => {
                *part = Part::Left;
                News::Done(result)
            }
            None if flight.is_closed => News::Closed,
            None => News::Nothing,
        })
    }

    /// Ends the fill of a leader, and returns what its caller gets.
    #[inline]
    pub(super) fn finish(mut self, lease: Lease<K>, value: T, late: Late) -> T
    where
        T: Clone,
    {
        if self.leave_solo() {
            drop(lease);
            return value;
        }
        self.finish_expanded(lease, value, late)
    }

    #[inline(never)]
    fn finish_expanded(mut self, lease: Lease<K>, value: T, late: Late) -> T
    where
        T: Clone,
    {
        let (seat, mut value) = (self.seat, Some(value));
        let lost = lease.check().err().filter(|_| late == Late::Keep).map(|lost| lost.cause);
        let took = match (lost, self.part) {
            (Some(Cause::Expired), Part::Leads(began)) => self.leases().now().saturating_sub(began),
            _ => 0,
        };
        let result = self.update(|flight, part, deferred| {
            *part = Part::Left;
            if lost.is_none() {
                let share = || Arc::new(value.take().expect("it is shared once"));
                return flight.finish(seat, share, deferred);
            }
            let result = flight.leave(seat, deferred);
            if result.is_none() {
                flight.allow_for(took);
            }
            result
        });
        if took > 0 {
            self.shared.renew_leader(self.id);
        }
        // After the flight's request was withdrawn, or that would be granted.
        drop(lease);
        result.map(Arc::unwrap_or_clone).or(value).expect("it was shared or kept")
    }

    /// Returns a view of a leader's lease.
    pub(super) fn watch(&mut self) -> Watch<K> {
        let seat = self.seat;
        self.update(|flight, _, _| flight.lease_of(seat)).expect("the caller leads")
    }
}

impl<K: Key, T> Caller<'_, K, T> {
    pub(super) fn leases(&self) -> &Leases<K> {
        &self.shared.leases
    }

    /// Changes the flight, and the caller's part with it. If a deferred drop panics, the two still agree.
    fn update<R>(
        &mut self,
        change: impl FnOnce(&mut Flight<K, T>, &mut Part, &mut Deferred<K, T>) -> R,
    ) -> R {
        self.may_be_solo = false;
        let change = |flight: &mut _, deferred: &mut _| change(flight, &mut self.part, deferred);
        self.shared.update(self.id, change).expect("a flight outlives its callers")
    }

    /// Changes the flight if it is this caller's solo.
    #[inline]
    fn update_solo<R>(&mut self, change: impl FnOnce(&mut Solo<K>) -> R) -> Option<R> {
        let output = if self.may_be_solo { self.shared.update_solo(self.id, change) } else { None };
        self.may_be_solo = output.is_some();
        output
    }

    /// Ends the flight if it is this caller's solo, and returns whether it was.
    #[inline]
    fn leave_solo(&mut self) -> bool {
        if self.may_be_solo
            && let Some(entry) = self.shared.take_solo(self.id)
        {
            // First, as dropping the key can panic.
            self.part = Part::Left;
            drop(entry);
            return true;
        }
        false
    }

    /// Leaves the flight without a result.
    #[inline(never)]
    fn leave(&mut self) {
        if self.leave_solo() {
            return;
        }
        let seat = self.seat;
        let _result = self.update(|flight, part, deferred| {
            let result = flight.leave(seat, deferred);
            // The request was lost in a panic of the key.
            let is_lost = mem::replace(part, Part::Left) == Part::Polls;
            if is_lost && flight.put_back(Request::Unsent, deferred) {
                flight.wake_followers(deferred);
            }
            result
        });
    }

    pub(super) fn node(&self) -> Node {
        (Arc::as_ptr(&self.shared).addr(), self.id)
    }
}

impl<K: Key, T> Drop for Caller<'_, K, T> {
    #[inline]
    fn drop(&mut self) {
        if self.part != Part::Left {
            self.leave();
        }
    }
}
