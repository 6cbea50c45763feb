//! Enforces `max_actors`. Each instance has a *slot*, from its start until it has ended.
//!
//! At the limit, a new key evicts an idle instance. That *victim* still has to run `on_stop`, but the sender needs a
//! decision at once. So the key's mailbox accepts the message, and joins a queue as a *waiter*.
//!
//! A slot that is given up goes to the first of these:
//!
//! 1. The waiter that has evicted its instance, if that is still queued. So no waiter depends on the victim of another.
//! 2. The oldest waiter. So a slow `on_stop` delays nobody while there is room.
//! 3. No one: it is free.
//!
//! A successor keeps the slot of its predecessor. If that was evicted, the sender has found the waiter another victim.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The slots of a set, and its queue of waiters of type `W`. No other lock is taken under its own.
pub(crate) struct Slots<W> {
    limit: usize,
    state: Mutex<State<W>>,
}

struct State<W> {
    taken: usize,
    queue: BTreeMap<Ticket, W>,
    next_ticket: Ticket,
}

/// A waiter's position in the queue. Later ones are larger.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// The outcome of [`Slots::take_or_queue`].
pub(crate) enum Request {
    Taken,
    /// The caller must evict an instance for this waiter, or dequeue it.
    Queued(Ticket),
}

impl<W: Clone> Slots<W> {
    pub(crate) fn new(limit: usize) -> Self {
        let state = State { taken: 0, queue: BTreeMap::new(), next_ticket: Ticket(0) };
        Self { limit, state: Mutex::new(state) }
    }

    pub(crate) fn taken(&self) -> usize {
        self.state.lock().taken
    }

    pub(crate) fn take_or_queue(&self, waiter: &W) -> Request {
        let mut state = self.state.lock();
        if state.taken < self.limit {
            state.taken += 1;
            return Request::Taken;
        }
        let ticket = state.next_ticket;
        state.next_ticket = Ticket(ticket.0 + 1);
        state.queue.insert(ticket, waiter.clone());
        Request::Queued(ticket)
    }

    pub(crate) fn is_queued(&self, ticket: Ticket) -> bool {
        self.state.lock().queue.contains_key(&ticket)
    }

    /// Removes a waiter from the queue, to cancel it or to give it a slot. Returns `None` if it has been served.
    pub(crate) fn dequeue(&self, ticket: Ticket) -> Option<W> {
        self.state.lock().queue.remove(&ticket)
    }

    /// Gives up a slot. Returns the oldest waiter, to which the caller must give it, or frees it if there is none.
    pub(crate) fn pass_on(&self) -> Option<W> {
        let mut state = self.state.lock();
        let oldest = state.queue.pop_first();
        if oldest.is_none() {
            state.taken -= 1;
        }
        oldest.map(|(_, waiter)| waiter)
    }

    /// Frees a slot, even if there are waiters.
    pub(crate) fn free(&self) {
        self.state.lock().taken -= 1;
    }
}
