//! The waiters for one resource, as a doubly linked list through their entries.

use core::marker::PhantomData;
use core::task::Waker;
use core::{iter, mem};

use super::signal::{RollCalls, Signal};
use super::waiters::{END, Entry, NotGranted, Outcome, Request, Store, Ticket, Waiter, Waiters};

/// The queue length at which a request is rejected instead of queued.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct MaxWaiters(u32);

impl MaxWaiters {
    /// No queue gets this long.
    pub(crate) const UNBOUNDED: Self = Self(u32::MAX);

    #[inline]
    pub(crate) fn new(limit: usize) -> Self {
        u32::try_from(limit).map_or(Self::UNBOUNDED, Self)
    }

    #[inline]
    pub(crate) fn is_reached(self, waiters: impl FnOnce() -> usize) -> bool {
        self != Self::UNBOUNDED && waiters() >= self.0 as usize
    }
}

/// A waiter that has just left its queue.
pub(crate) struct Dequeued<R> {
    pub(crate) ticket: Ticket,
    pub(crate) request: R,
    /// `None` if it was woken already.
    pub(crate) waker: Option<Waker>,
    /// Whether [`WaitQueue::visit_new`] had found it.
    pub(crate) is_visited: bool,
}

pub(crate) struct WaitQueue<R> {
    /// Neither has a meaning in an empty queue.
    first: u32,
    last: u32,
    len: u32,
    /// The waiter that has got the latest offer.
    heir: u32,
    roll_calls: RollCalls,
    request: PhantomData<R>,
}

impl<R: Request> WaitQueue<R> {
    pub(crate) const EMPTY: Self = Self {
        first: 0,
        last: 0,
        len: 0,
        heir: END,
        roll_calls: RollCalls::since(0),
        request: PhantomData,
    };

    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the requests, the next one first.
    pub(crate) fn iter<'a>(
        &self,
        waiters: &'a Waiters<R>,
    ) -> impl Iterator<Item = &'a R> + use<'a, R> {
        let mut index = if self.is_empty() { END } else { self.first };
        iter::from_fn(move || {
            let Entry::Queued(waiter) = waiters.store.get(index)? else { return None };
            index = waiter.next;
            Some(&waiter.request)
        })
    }

    /// Appends a waiter.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn push(
        &mut self,
        waiters: &mut Waiters<R>,
        request: R,
        waker: Waker,
        now: u64,
    ) -> Ticket {
        let serial = waiters.serial.wrapping_add(1);
        waiters.serial = serial;
        waiters.queued += 1;
        let previous = self.last;
        let index = waiters.store.insert(|| {
            Entry::Queued(Waiter {
                request,
                signal: Signal::Parked(waker),
                previous,
                next: END,
                serial,
                is_visited: false,
            })
        });
        if self.is_empty() {
            self.first = index;
            self.roll_calls = RollCalls::since(now);
        } else {
            waiters.linked(self.last).next = index;
        }
        self.last = index;
        self.len += 1;
        Ticket::new(index, serial)
    }

    /// Gives a queued waiter a new waker, which answers a roll call. Returns its former one.
    pub(crate) fn park(
        &mut self,
        waiters: &mut Waiters<R>,
        ticket: Ticket,
        waker: Waker,
        now: u64,
    ) -> Option<Waker> {
        self.roll_calls.answer(&mut waiters.linked(ticket.index()).signal, waker, now)
    }

    /// Returns the request that gets the next offer, and for how long that lasts. First skips the waiters that have not
    /// answered a roll call. Those were woken already.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn next(
        &mut self,
        waiters: &mut Waiters<R>,
        now: u64,
        mut on_skip: impl FnMut(Dequeued<R>),
    ) -> Option<(R, u64)> {
        while !self.is_empty() {
            let first = waiters.linked(self.first);
            if let Some(ticks) = first.signal.offer(now, first.request.granted_for()) {
                return Some((first.request, ticks));
            }
            on_skip(self.remove(waiters, Ticket::new(self.first, 0), NotGranted::Skipped));
        }
        None
    }

    /// Makes the waiter that [`next`](Self::next) has returned the heir.
    #[inline(always)]
    pub(crate) fn offer(&mut self, waiters: &mut Waiters<R>, grant: R::Grant) -> Dequeued<R> {
        let first = self.first;
        let heir = self.unlink(waiters, first, Ok(grant));
        self.heir = first;
        heir
    }

    /// Makes a request the heir ahead of all waiters.
    pub(crate) fn offer_ahead(&mut self, waiters: &mut Waiters<R>, grant: R::Grant) -> Ticket {
        self.heir = waiters.store.insert(|| Entry::Left(Ok(grant)));
        Ticket::new(self.heir, 0)
    }

    /// Returns the heir's grant. Unless the owner [forgets](Self::forget_heir) a collected heir, it can be another waiter's.
    #[inline(always)]
    pub(crate) fn offered<'a>(&self, waiters: &'a Waiters<R>) -> Option<&'a R::Grant> {
        waiters.outcome(Ticket::new(self.heir, 0))?.as_ref().ok()
    }

    #[inline(always)]
    pub(crate) fn is_heir(&self, ticket: Ticket) -> bool {
        self.heir == ticket.index()
    }

    #[inline(always)]
    pub(crate) fn forget_heir(&mut self) {
        self.heir = END;
    }

    /// Begins a roll call after an offer of `granted` ticks has lapsed, unless it is too soon. Returns the wakers.
    #[cold]
    pub(crate) fn call_roll(
        &mut self,
        waiters: &mut Waiters<R>,
        granted: u64,
        now: u64,
    ) -> Vec<Waker> {
        let mut wakers = Vec::new();
        if self.roll_calls.begin(now, granted) {
            let mut index = self.first;
            for _ in 0..self.len {
                let waiter = waiters.linked(index);
                wakers.extend(waiter.signal.call(now, waiter.request.granted_for()));
                index = waiter.next;
            }
        }
        wakers
    }

    /// Visits the waiters that have joined since the last call, the latest first.
    pub(crate) fn visit_new(&self, waiters: &mut Waiters<R>, mut visit: impl FnMut(Ticket, &R)) {
        let mut index = self.last;
        for _ in 0..self.len {
            let waiter = waiters.linked(index);
            if mem::replace(&mut waiter.is_visited, true) {
                return;
            }
            visit(Ticket::new(index, waiter.serial), &waiter.request);
            index = waiter.previous;
        }
    }

    /// Takes all waiters out, without an offer, and appends their wakers.
    #[cold]
    pub(crate) fn drain(&mut self, waiters: &mut Waiters<R>, why: NotGranted, to: &mut Vec<Waker>) {
        while !self.is_empty() {
            to.extend(self.remove(waiters, Ticket::new(self.first, 0), why).waker);
        }
    }

    /// Takes a [queued](Waiters::queued) waiter out, without an offer.
    #[inline(never)]
    pub(crate) fn remove(
        &mut self,
        waiters: &mut Waiters<R>,
        ticket: Ticket,
        why: NotGranted,
    ) -> Dequeued<R> {
        self.unlink(waiters, ticket.index(), Err(why))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn unlink(&mut self, waiters: &mut Waiters<R>, index: u32, outcome: Outcome<R>) -> Dequeued<R> {
        let Some(entry @ Entry::Queued(_)) = waiters.store.get_mut(index) else { unreachable!() };
        let Entry::Queued(waiter) = mem::replace(entry, Entry::Left(outcome)) else {
            unreachable!()
        };
        let Waiter { request, signal, previous, next, serial, is_visited } = waiter;
        waiters.queued -= 1;
        self.len -= 1;
        if self.first == index {
            self.first = next;
        } else {
            // A waiter further back leaves.
            waiters.linked(previous).next = next;
            match next {
                END => self.last = previous,
                next => waiters.linked(next).previous = previous,
            }
        }
        Dequeued {
            ticket: Ticket::new(index, serial),
            request,
            waker: signal.into_waker(),
            is_visited,
        }
    }
}
