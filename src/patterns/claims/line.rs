//! The two FIFO lines at a queue: workers that wait for an item, and producers that wait for capacity.
//!
//! Both are keyed by ticket. Earlier arrivals have smaller tickets.

use core::mem;
use core::task::Waker;
use std::collections::{BTreeMap, BTreeSet};

use super::entry::Asker;

#[derive(Default)]
pub(super) struct WorkerLine {
    waiting: BTreeMap<u64, (Asker, Waker)>,
    /// Worker numbers and tickets.
    by_worker: BTreeSet<(u64, u64)>,
    /// The tickets of requests that fail when the queue is empty.
    until_empty: BTreeSet<u64>,
}

impl WorkerLine {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn join(&mut self, ticket: u64, asker: Asker, until_empty: bool, waker: Waker) {
        self.waiting.insert(ticket, (asker, waker));
        self.by_worker.insert((asker.worker, ticket));
        if until_empty {
            self.until_empty.insert(ticket);
        }
    }

    pub(super) fn leave(&mut self, ticket: u64) -> Option<Waker> {
        let (asker, waker) = self.waiting.remove(&ticket)?;
        self.by_worker.remove(&(asker.worker, ticket));
        self.until_empty.remove(&ticket);
        Some(waker)
    }

    pub(super) fn pop(&mut self) -> Option<(u64, Asker, Waker)> {
        let (&ticket, &(asker, _)) = self.waiting.first_key_value()?;
        Some((ticket, asker, self.leave(ticket)?))
    }

    pub(super) fn pop_until_empty(&mut self) -> Option<Waker> {
        self.leave(*self.until_empty.first()?)
    }

    pub(super) fn pop_of_worker(&mut self, worker: u64) -> Option<Waker> {
        self.leave(self.by_worker.range((worker, 0)..=(worker, u64::MAX)).next()?.1)
    }
}

pub(super) struct ProducerLine {
    pub(super) capacity: usize,
    waiting: BTreeMap<u64, Waker>,
    /// Producers that were woken and have not pushed yet. Each has a unit of capacity reserved, so that later pushes
    /// cannot overtake it.
    admitted: usize,
}

impl ProducerLine {
    pub(super) fn new() -> Self {
        Self { capacity: usize::MAX, waiting: BTreeMap::new(), admitted: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns whether a producer may add to a queue of `len` items.
    #[inline]
    pub(super) fn has_room(&self, len: usize, ticket: Option<u64>) -> bool {
        match ticket {
            Some(ticket) => !self.waiting.contains_key(&ticket),
            None => len + self.admitted < self.capacity,
        }
    }

    /// Queues a producer, or replaces and returns its waker.
    pub(super) fn join(&mut self, ticket: u64, waker: Waker) -> Option<Waker> {
        self.waiting.insert(ticket, waker)
    }

    /// Removes a producer, and frees its reservation if it has one.
    pub(super) fn leave(&mut self, ticket: u64) -> Option<Waker> {
        let waker = self.waiting.remove(&ticket);
        self.admitted -= usize::from(waker.is_none());
        waker
    }

    /// Admits as many producers as fit into a queue of `len` items.
    pub(super) fn admit(&mut self, len: usize, wakes: &mut Vec<Waker>) {
        while self.has_room(len, None) {
            let Some((_, waker)) = self.waiting.pop_first() else { break };
            self.admitted += 1;
            wakes.push(waker);
        }
    }

    /// Admits all producers, so that they find the queue closed.
    pub(super) fn admit_all(&mut self, wakes: &mut Vec<Waker>) {
        self.admitted += self.waiting.len();
        wakes.extend(mem::take(&mut self.waiting).into_values());
    }
}
