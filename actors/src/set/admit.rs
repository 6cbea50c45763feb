//! How a key gets a [place](crate::places): a free one, or that of an idle instance which it evicts.

use std::sync::Arc;

use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::Set;
use crate::actor::Actor;
use crate::mailbox::{EvictionRank, Mailbox, Nudge, State};
use crate::places::{HeirId, Request};

/// An eviction takes the least recently used of this many idle instances.
const CANDIDATES: usize = 8;

/// An instance that was idle when it was sampled.
pub(super) type Candidate<A> = (EvictionRank, Arc<Mailbox<A>>);

/// Why a mailbox is sure of a place.
pub(super) enum Admitted<'a, A: Actor> {
    /// A place was free. The caller gives it to the mailbox.
    ToFreePlace,
    /// An instance was evicted. The caller nudges it once it holds no lock.
    ByEviction { victim: &'a Arc<Mailbox<A>>, nudge: Nudge },
    /// Another thread has seen to that.
    Already,
}

/// A locked mailbox that may accept a letter.
type Admission<'a, A> = (MutexGuard<'a, State<A>>, Admitted<'a, A>);

impl<A: Actor> Set<A> {
    /// Returns some idle instances, in the order in which they should be evicted. The caller holds no lock.
    pub(super) fn eviction_candidates(&self) -> Vec<Candidate<A>> {
        let rank_of = |mailbox: &Mailbox<A>| mailbox.state.lock().eviction_rank();
        let mut candidates = self.directory.sample(CANDIDATES, rank_of);
        candidates.sort_unstable_by_key(|(rank, _)| *rank);
        candidates
    }

    /// Admits a new mailbox. The caller holds the lock of its stripe.
    pub(super) fn admit<'a>(
        &self,
        mailbox: &'a Arc<Mailbox<A>>,
        candidates: &'a [Candidate<A>],
    ) -> Option<Admission<'a, A>> {
        let admitted = match self.places.take_or_queue(mailbox) {
            Request::Taken => Admitted::ToFreePlace,
            Request::Queued(heir) => match self.evict_for(heir, candidates) {
                Some(admitted) => admitted,
                // Without a victim, it must leave the queue.
                None if self.places.dequeue(heir).is_some() => return None,
                // A place has become free for it at the last moment.
                None => Admitted::Already,
            },
        };
        Some((mailbox.state.lock(), admitted))
    }

    /// Admits a mailbox whose instance may have been evicted. The caller holds the lock of its stripe.
    ///
    /// That instance still stops. To keep the place for its successor, this finds its heir another one.
    pub(super) fn readmit<'a>(
        &self,
        mailbox: &'a Mailbox<A>,
        candidates: &'a [Candidate<A>],
    ) -> Option<Admission<'a, A>> {
        let state = mailbox.state.lock();
        let Some(heir) = state.life.heir else { return Some((state, Admitted::Already)) };
        // Never lock two mailboxes at once.
        drop(state);
        let admitted = self.evict_for(heir, candidates)?;
        let mut state = mailbox.state.lock();
        state.life.heir = None;
        Some((state, admitted))
    }

    /// Evicts the first candidate that is still idle, unless the heir has been served.
    fn evict_for<'a>(
        &self,
        heir: HeirId,
        candidates: &'a [Candidate<A>],
    ) -> Option<Admitted<'a, A>> {
        if !self.places.is_queued(heir) {
            return Some(Admitted::Already);
        }
        candidates.iter().find_map(|(_, victim)| {
            let nudge = victim.state.lock().evict(heir, Instant::now())?;
            self.counters.evictions.add_one();
            Some(Admitted::ByEviction { victim, nudge })
        })
    }

    /// Gives a place to a mailbox that has left the queue, and starts its instance. The caller holds no lock.
    pub(super) fn give_place(self: &Arc<Self>, heir: &Arc<Mailbox<A>>) {
        let mut state = heir.state.lock();
        if state.is_removed {
            // A shutdown has cancelled it. Each other heir still has its victim.
            return self.places.free();
        }
        let nudge = state.take_place(Instant::now());
        drop(state);
        self.nudge(heir, nudge);
    }
}
