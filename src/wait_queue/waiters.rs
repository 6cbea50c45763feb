//! The entries of all waiters under one lock, and the tickets that name them.

use core::mem;
use core::task::Waker;

use super::signal::Signal;

/// The end of a list of entries.
pub(super) const END: u32 = u32::MAX;

/// What a waiter asks for. Each owner has its own type. Times are in ticks.
pub(crate) trait Request: Copy {
    /// What an offer gives it.
    type Grant;
    type Store: Store<Self>;

    /// Returns for how long its lease is granted.
    fn granted_for(&self) -> u64;
}

/// Names a waiter until it is collected. The lower 31 bits are the index of its entry, and the upper half is a serial number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ticket(pub(crate) u64);

impl Ticket {
    /// An owner may set this bit, which means nothing here.
    pub(crate) const SPARE_BIT: u64 = 1 << 31;

    #[inline(always)]
    pub(super) fn new(index: u32, serial: u32) -> Self {
        Self(u64::from(serial) << 32 | u64::from(index))
    }

    #[inline(always)]
    pub(super) fn index(self) -> u32 {
        (self.0 & (Self::SPARE_BIT - 1)) as u32
    }
}

/// Where a request waits. The owner chooses the number of the queue.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) queue: u64,
    pub(crate) ticket: Ticket,
}

/// What has become of a waiter that has left its queue.
pub(crate) type Outcome<R> = Result<<R as Request>::Grant, NotGranted>;

/// Why a waiter has left its queue without an offer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NotGranted {
    /// It has to ask again, as when it has not answered a roll call.
    Skipped,
    /// It was withdrawn at its timeout, or has given up.
    TimedOut,
    Closed,
}

pub(crate) enum Entry<R: Request> {
    Queued(Waiter<R>),
    /// It has no waker, so dropping it runs no user code.
    Left(Outcome<R>),
    /// For a store that links its unused entries.
    Free {
        next: u32,
    },
}

/// A slab whose entries keep their indices.
pub(crate) trait Store<R: Request>: Default {
    fn insert(&mut self, entry: impl FnOnce() -> Entry<R>) -> u32;
    fn get(&self, index: u32) -> Option<&Entry<R>>;
    fn get_mut(&mut self, index: u32) -> Option<&mut Entry<R>>;
    fn remove(&mut self, index: u32) -> Entry<R>;
}

/// Returns a position as an index of a [`Store`].
#[inline]
pub(crate) fn to_index(position: usize) -> u32 {
    i32::try_from(position).expect("fewer than 2^31 waiters").cast_unsigned()
}

/// A request in a queue.
pub(crate) struct Waiter<R> {
    pub(super) request: R,
    pub(super) signal: Signal,
    /// Stale in the first waiter, so that a hand-over does not write the second one's cache line.
    pub(super) previous: u32,
    pub(super) next: u32,
    pub(super) serial: u32,
    /// Whether [`visit_new`](super::WaitQueue::visit_new) has found it.
    pub(super) is_visited: bool,
}

/// What a poll finds, and does next.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Polled {
    /// The waiter is queued with the same waker.
    Parked,
    /// It is queued with another waker or none. The owner clones the new one without its lock, and parks the waiter.
    NeedsWaker,
    /// It has an outcome to collect.
    Left,
}

/// The former waker of a waiter that was parked, or the new one if it has left its queue. Drop it after the unlock.
pub(crate) type Parked = Result<Option<Waker>, Waker>;

pub(crate) struct Waiters<R: Request> {
    pub(crate) store: R::Store,
    /// How many of them are in a queue.
    pub(super) queued: usize,
    /// The serial number of the latest waiter.
    pub(super) serial: u32,
}

impl<R: Request> Default for Waiters<R> {
    fn default() -> Self {
        Self { store: R::Store::default(), queued: 0, serial: 0 }
    }
}

impl<R: Request> Waiters<R> {
    /// Returns how many waiters are in a queue.
    pub(crate) fn len(&self) -> usize {
        self.queued
    }

    /// Returns the request of a waiter that is still in its queue. The ticket may be stale.
    #[inline(always)]
    pub(crate) fn queued(&self, ticket: Ticket) -> Option<&R> {
        let Entry::Queued(waiter) = self.store.get(ticket.index())? else { return None };
        (u64::from(waiter.serial) == ticket.0 >> 32).then_some(&waiter.request)
    }

    #[inline(always)]
    pub(crate) fn poll(&self, ticket: Ticket, waker: &Waker) -> Polled {
        match self.store.get(ticket.index()) {
            Some(Entry::Queued(waiter)) if waiter.signal.will_wake(waker) => Polled::Parked,
            Some(Entry::Queued(_)) => Polled::NeedsWaker,
            _ => Polled::Left,
        }
    }

    /// Returns the outcome of a waiter that has left its queue.
    #[inline(always)]
    pub(crate) fn outcome(&self, ticket: Ticket) -> Option<&Outcome<R>> {
        let Entry::Left(outcome) = self.store.get(ticket.index())? else { return None };
        Some(outcome)
    }

    /// Removes a waiter that has left its queue, and returns its outcome.
    #[inline(always)]
    pub(crate) fn collect(&mut self, ticket: Ticket) -> Outcome<R> {
        match self.store.remove(ticket.index()) {
            Entry::Left(outcome) => outcome,
            other => {
                mem::forget(other);
                unreachable!("an outcome is collected once")
            }
        }
    }

    /// Returns a waiter that a queue links to.
    #[inline(always)]
    pub(super) fn linked(&mut self, index: u32) -> &mut Waiter<R> {
        match self.store.get_mut(index) {
            Some(Entry::Queued(waiter)) => waiter,
            _ => unreachable!("a queue links only waiters"),
        }
    }
}
