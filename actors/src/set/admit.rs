//! How a key gets a [slot](crate::slots): a free one, or that of an idle instance which it evicts.

use std::ptr;
use std::sync::Arc;

use tokio::time::Instant;

use super::Set;
use crate::actor::Actor;
use crate::mailbox::{Action, Mailbox};
use crate::slots::{Request, Ticket};

/// An eviction takes the least recently used of this many idle instances.
const CANDIDATES: usize = 8;

/// An instance that was evictable when it was sampled, and since when it has been idle.
pub(super) type Candidate<A> = (Instant, Arc<Mailbox<A>>);

/// Whether a mailbox is sure of a slot, and why.
pub(super) enum Admission<'a, A: Actor> {
    /// A slot was free. The caller gives it to the mailbox.
    FreeSlot,
    /// An instance was evicted for this waiter. The caller performs the action once it holds no lock.
    Evicted { waiter: Ticket, victim: &'a Arc<Mailbox<A>>, action: Action },
    /// Another thread has seen to it.
    Settled,
    /// It is not, as no candidate could be evicted.
    NoVictim,
}

/// The `on_stop` that the current task runs.
#[derive(Clone, Copy)]
struct Stopping {
    /// The address of its set.
    set: usize,
    evicted_by: Option<Ticket>,
}

tokio::task_local! {
    static STOPPING: Stopping;
}

impl<A: Actor> Set<A> {
    /// Returns some idle instances, in the order in which they should be evicted. The caller holds no lock.
    pub(super) fn eviction_candidates(&self) -> Vec<Candidate<A>> {
        let mut candidates = self.directory.sample(CANDIDATES, |mailbox| {
            let state = mailbox.state.lock();
            state.is_evictable().then_some(state.idle_since)
        });
        candidates.sort_unstable_by_key(|(idle_since, _)| *idle_since);
        candidates
    }

    /// Admits a new mailbox. The caller holds the lock of its stripe.
    pub(super) fn admit<'a>(
        &self,
        mailbox: &Arc<Mailbox<A>>,
        candidates: &'a [Candidate<A>],
    ) -> Admission<'a, A> {
        let waiter = match self.slots.take_or_queue(mailbox) {
            Request::Taken => return Admission::FreeSlot,
            Request::Queued(waiter) => waiter,
        };
        let admission = self.evict_for(waiter, candidates);
        if matches!(admission, Admission::NoVictim) {
            // Without a victim it must leave the queue, unless a slot has become free for it at the last moment.
            let was_served = self.slots.dequeue(waiter).is_none();
            if was_served {
                return Admission::Settled;
            }
        }
        admission
    }

    /// Evicts the first candidate that is still idle, unless the waiter has been served.
    pub(super) fn evict_for<'a>(
        &self,
        waiter: Ticket,
        candidates: &'a [Candidate<A>],
    ) -> Admission<'a, A> {
        if !self.slots.is_queued(waiter) {
            return Admission::Settled;
        }
        for (_, victim) in candidates {
            let mut state = victim.state.lock();
            if state.is_evictable() {
                self.counters.evictions.add(1);
                let action = state.evict(waiter, &self.watchdog);
                return Admission::Evicted { waiter, victim, action };
            }
        }
        Admission::NoVictim
    }

    /// Gives a slot to a mailbox that has left the queue, and starts its instance. The caller holds no lock.
    pub(super) fn give_slot(self: &Arc<Self>, waiter: &Arc<Mailbox<A>>) {
        let mut state = waiter.state.lock();
        if state.is_removed {
            // A shutdown has cancelled it. Each other waiter still has its victim.
            return self.slots.free();
        }
        let action = state.schedule_start(&self.watchdog);
        drop(state);
        self.perform(waiter, action);
    }

    /// Runs an `on_stop`, so that [`may_wait_for_caller`](Self::may_wait_for_caller) knows its calls.
    pub(super) fn track_stop<F: Future>(
        &self,
        evicted_by: Option<Ticket>,
        on_stop: F,
    ) -> impl Future<Output = F::Output> + use<A, F> {
        STOPPING.scope(Stopping { set: ptr::from_ref(self).addr(), evicted_by }, on_stop)
    }

    /// Returns whether the waiter `callee` may be waiting for the `on_stop` that calls it, which would be a deadlock.
    ///
    /// A waiter waits for its victim. If a victim calls only waiters that are younger than its own, there is no cycle.
    pub(super) fn may_wait_for_caller(&self, callee: Ticket) -> bool {
        let Ok(Stopping { set, evicted_by: Some(own) }) = STOPPING.try_with(|it| *it) else {
            return false;
        };
        set == ptr::from_ref(self).addr() && callee <= own && self.slots.is_queued(own)
    }
}
