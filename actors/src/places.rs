//! Enforces `max_actors`. Each instance has a *place*, from its start until it has ended.
//!
//! At the limit, a new key evicts an idle instance. That still has to run `on_stop`, but the sender needs a decision at
//! once. So the key's mailbox accepts the letter and joins a queue, as the *heir* of its victim.
//!
//! A place that is given up goes to the first of these:
//!
//! 1. The heir of its instance, if that is still queued. So no heir waits for the victim of another, and an
//!    `on_stop` that calls a new key does not wait for itself.
//! 2. The heir that has waited longest. So a slow `on_stop` delays nobody while there is room.
//! 3. No one: it is free.
//!
//! A successor keeps the place of its predecessor. If that was evicted, the sender has found the heir another victim.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The places of a set, and its queue of heirs of type `H`. No other lock is taken under its own.
pub(crate) struct Places<H> {
    limit: usize,
    state: Mutex<State<H>>,
}

struct State<H> {
    taken: usize,
    queue: BTreeMap<HeirId, H>,
    next_id: HeirId,
}

/// An heir's position in the queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HeirId(u64);

/// The outcome of [`Places::take_or_queue`].
pub(crate) enum Request {
    Taken,
    /// The caller must evict an instance for this heir, or cancel it.
    Queued(HeirId),
}

impl<H: Clone> Places<H> {
    pub(crate) fn new(limit: usize) -> Self {
        let state = State { taken: 0, queue: BTreeMap::new(), next_id: HeirId(0) };
        Self { limit, state: Mutex::new(state) }
    }

    pub(crate) fn taken(&self) -> usize {
        self.state.lock().taken
    }

    pub(crate) fn take_or_queue(&self, heir: &H) -> Request {
        let mut state = self.state.lock();
        if state.taken < self.limit {
            state.taken += 1;
            return Request::Taken;
        }
        let id = state.next_id;
        state.next_id = HeirId(id.0 + 1);
        state.queue.insert(id, heir.clone());
        Request::Queued(id)
    }

    pub(crate) fn is_queued(&self, heir: HeirId) -> bool {
        self.state.lock().queue.contains_key(&heir)
    }

    /// Removes an heir from the queue, to cancel it or to give it a place. Returns `None` if it has been served.
    pub(crate) fn dequeue(&self, heir: HeirId) -> Option<H> {
        self.state.lock().queue.remove(&heir)
    }

    /// Gives up a place. Returns the oldest heir, to which the caller must give it, or frees it if there is none.
    pub(crate) fn pass_on(&self) -> Option<H> {
        let mut state = self.state.lock();
        let oldest = state.queue.pop_first();
        if oldest.is_none() {
            state.taken -= 1;
        }
        oldest.map(|(_, heir)| heir)
    }

    /// Frees a place, even if there are heirs.
    pub(crate) fn free(&self) {
        self.state.lock().taken -= 1;
    }
}
