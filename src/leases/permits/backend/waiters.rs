//! The requests that wait in a shard, and the FIFO queues that link them.
//!
//! A waiter is in its semaphore's queue while its outcome is [`Waiting`](Outcome::Waiting). It keeps its *ticket*, its
//! position among the shard's waiters, until its request has read the outcome or left.

use core::task::Waker;
use core::{iter, mem};

use crate::collections::slots::Slots;
use crate::id::HolderId;
use crate::leases::common::role::Role;
use crate::stalled::{Probes, Signal};

/// What a request asks for. Times are in ticks.
#[derive(Clone, Copy)]
pub(super) struct PermitRequest {
    pub(super) id: HolderId,
    pub(super) role: Role,
    pub(super) term: u64,
    pub(super) margin: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Waiting,
    /// The grant may expire before the waiter runs.
    Granted {
        index: usize,
        serial: u64,
    },
    /// It had not answered a probe when its turn came.
    Skipped,
    /// It was still queued at its timeout.
    TimedOut,
    Closed,
}

pub(super) struct PermitWaiter {
    /// Has no waker once there is an outcome. So removing the waiter then runs no user code.
    pub(super) signal: Signal,
    pub(super) outcome: Outcome,
    pub(super) request: PermitRequest,
    pub(super) semaphore: usize,
    pub(super) since: u64,
    pub(super) serial: u32,
    /// The tickets of its neighbours, while it is queued.
    previous: u32,
    next: u32,
}

impl PermitWaiter {
    #[inline]
    pub(super) fn new(
        request: PermitRequest,
        semaphore: usize,
        waker: Option<Waker>,
        since: u64,
        serial: u32,
    ) -> Self {
        let signal = Signal::new(waker);
        Self {
            signal,
            outcome: Outcome::Waiting,
            request,
            semaphore,
            since,
            serial,
            previous: 0,
            next: 0,
        }
    }
}

/// The queue of a semaphore. The list is circular, so the first waiter follows the last.
#[derive(Default)]
pub(super) struct WaitList {
    /// Has no meaning if the list is empty.
    first: u32,
    len: u32,
    pub(super) probes: Probes,
}

impl WaitList {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns the ticket of the waiter that is served next.
    #[inline]
    pub(super) fn first(&self) -> Option<usize> {
        if self.len == 0 { None } else { Some(self.first as usize) }
    }

    /// Returns the waiters, in the order of their arrival.
    #[inline]
    pub(super) fn iter<'a>(
        &self,
        waiters: &'a Slots<PermitWaiter>,
    ) -> impl Iterator<Item = &'a PermitWaiter> {
        let first = self.first().map(|ticket| &waiters[ticket]);
        iter::successors(first, |waiter| Some(&waiters[waiter.next as usize])).take(self.len())
    }

    /// Adds a waiter to the shard and to the end of this list, and returns its ticket.
    #[inline]
    pub(super) fn push(
        &mut self,
        waiters: &mut Slots<PermitWaiter>,
        waiter: PermitWaiter,
    ) -> usize {
        let since = waiter.since;
        let ticket = waiters.insert(waiter);
        let added = u32::try_from(ticket).expect("a shard has fewer than 2^32 waiters");
        let last = if self.len == 0 {
            self.first = added;
            self.probes = Probes::since(since);
            added
        } else {
            let last = mem::replace(&mut waiters[self.first as usize].previous, added);
            waiters[last as usize].next = added;
            last
        };
        let waiter = &mut waiters[ticket];
        waiter.previous = last;
        waiter.next = self.first;
        self.len += 1;
        ticket
    }

    /// Probes the waiters after a missed offer of `granted` ticks, and passes their wakers to `wake`.
    #[cold]
    pub(super) fn probe(
        &mut self,
        waiters: &mut Slots<PermitWaiter>,
        granted: u64,
        now: u64,
        wake: &mut dyn FnMut(Option<Waker>),
    ) {
        let Some(probe) = self.probes.begin(now, granted) else { return };
        let mut ticket = self.first;
        for _ in 0..self.len {
            let waiter = &mut waiters[ticket as usize];
            wake(probe.send(&mut waiter.signal, waiter.request.term));
            ticket = waiter.next;
        }
    }

    /// Takes a waiter out of this list. It stays in the shard.
    #[inline]
    pub(super) fn unlink(&mut self, waiters: &mut Slots<PermitWaiter>, ticket: usize) {
        let PermitWaiter { previous, next, .. } = waiters[ticket];
        self.len -= 1;
        if self.first as usize == ticket {
            self.first = next;
        }
        waiters[previous as usize].next = next;
        waiters[next as usize].previous = previous;
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn queues_that_share_a_shard_keep_their_order_whoever_leaves() {
        let request =
            PermitRequest { id: HolderId::mint(), role: Role::Exclusive, term: 0, margin: 0 };
        for seed in 0..20 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut waiters = Slots::default();
            let mut queues: [(WaitList, Vec<(usize, u64)>); 3] = Default::default();
            for arrival in 0..500 {
                let (list, model) = &mut queues[random.usize(..3)];
                if model.is_empty() || random.u64(..100) < 35 + seed {
                    let waiter = PermitWaiter::new(request, 0, None, arrival, 0);
                    model.push((list.push(&mut waiters, waiter), arrival));
                } else {
                    let (ticket, _) = model.remove(random.usize(..model.len()));
                    list.unlink(&mut waiters, ticket);
                    waiters.remove(ticket);
                }
                assert_eq!(list.first(), model.first().map(|it| it.0));
                assert!(list.iter(&waiters).map(|it| it.since).eq(model.iter().map(|it| it.1)));
            }
        }
    }
}
