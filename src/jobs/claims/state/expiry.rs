//! How the queue finds the claims whose leases have ended.
//!
//! A check has three steps, as a lease cannot be read under the lock: take the [next claim](State::next_due_claim) that
//! is due, read its lease, and report the result. The claim may have ended or changed its phase in between.

use core::mem;

use super::State;
use crate::jobs::claims::claimed::TransitionToReleased;
use crate::jobs::claims::entry::{ClaimId, Outcome, Stage};
use crate::key::Key;
use crate::leases::{Cause, Watch};

impl<K: Key, T> State<K, T> {
    /// Returns the first claim whose lease may have ended by now, and since when.
    #[inline(always)]
    pub(crate) fn find_due(&self) -> Option<(u64, ClaimId)> {
        self.dues.first().filter(|(due, _)| *due <= self.now)
    }

    /// Returns the next claim whose lease may be over, and since when. The caller checks the lease when the lock is
    /// free, and then ends or reschedules the claim. Until then it stays due, so that no other thread mistakes it for
    /// valid.
    pub(crate) fn next_due_claim(&mut self) -> Option<(ClaimId, Watch<K>, u64)> {
        loop {
            let (due, id) = self.find_due()?;
            if let Some(watch) = self.claimed(id)?.lease.clone() {
                return Some((id, watch, due));
            }
            // The worker did not come for the item.
            self.take_back(id);
            self.end_delays();
        }
    }

    /// Schedules the next check of a claim, unless it has ended or is publishing.
    pub(crate) fn check_after(&mut self, id: ClaimId, time: u64) {
        let Some(claimed) = self.claimed(id).filter(|it| !it.is_publishing()) else { return };
        // The queue is not told when a revocation shortens a long grace, so it checks at least every 1.25 terms. A watched
        // lease reports its end itself.
        let longest = claimed.term.saturating_add(claimed.term.div_ceil(4));
        let time = if claimed.is_watched { time } else { time.min(longest) };
        // By the time of the queue, which never goes back: a clock may.
        self.check_at(id, self.now.saturating_add(time));
    }

    /// Returns whether the caller is the first to watch the lease of a claim.
    pub(crate) fn begin_watching(&mut self, id: ClaimId) -> bool {
        self.claimed(id).is_some_and(|claimed| !mem::replace(&mut claimed.is_watched, true))
    }

    /// Makes a claim due whose lease has woken its watcher, which it does only once.
    pub(crate) fn end_watching(&mut self, id: ClaimId) {
        if let Some(claimed) = self.claimed(id) {
            claimed.is_watched = false;
        }
        self.check_after(id, 0);
    }

    /// Acts on a check, due at `checked`, that has found the lease released. Ends the claim if it is the second one.
    pub(crate) fn note_release(&mut self, id: ClaimId, checked: u64) -> Option<Stage<K>> {
        let claimed = self.claimed(id)?;
        let term = claimed.term;
        match claimed.transition_to_released(checked) {
            TransitionToReleased::StartGrace => self.check_after(id, term),
            TransitionToReleased::DoNothing => {}
            TransitionToReleased::End => return self.end_lost(id, Some(Cause::Released), checked),
        }
        None
    }

    /// Ends a claim whose lease has ended, unless the worker has begun to publish since the caller checked.
    pub(crate) fn end_lost(
        &mut self,
        id: ClaimId,
        cause: Option<Cause>,
        at: u64,
    ) -> Option<Stage<K>> {
        let claimed = self.claimed(id).filter(|claimed| !claimed.is_publishing())?;
        let outcome = match cause {
            // A runner is revoked to shut it down, which says nothing about the item.
            Some(Cause::Revoked) if claimed.is_of_runner => Outcome::NotClaimed,
            Some(cause) => Outcome::Crashed(format!("the worker lost its lease: {cause}").into()),
            None => Outcome::Crashed("the worker lost its lease".into()),
        };
        // The worker may hang, and must not get the item again while others wait. If none does, the tasks
        // that share the worker need not wake.
        let worker = claimed.worker;
        if cause != Some(Cause::Revoked) && self.waiting.must_reorder(worker) {
            self.dismiss_requests(worker);
        }
        self.end_at(id, outcome, at)
    }

    /// Takes the requests of a worker out of the line, and wakes them. Each asks again when it is polled, from the back.
    fn dismiss_requests(&mut self, worker: u64) {
        while let Some(signal) = self.waiting.pop_of_worker(worker) {
            self.wakes.extend(signal.into_waker());
        }
    }

    /// Makes a claim due, because its lease was lost. The caller checks it when the lock is free.
    pub(crate) fn check_now(&mut self, id: ClaimId) {
        let now = self.now;
        let Some(claimed) = self.claimed(id) else { return };
        match claimed.due() {
            // It keeps its turn among the claims that are due.
            Some(due) if due <= now => {}
            Some(_) => self.check_at(id, now),
            // The worker has panicked while publishing.
            None => {
                claimed.transition_to_working();
                claimed.set_due(now);
                let worker = claimed.worker;
                self.dues.insert(now, id, worker);
            }
        }
    }

    /// Moves the next check of a claim.
    fn check_at(&mut self, id: ClaimId, due: u64) {
        let Some(claimed) = self.claimed(id) else { return };
        let former = claimed.due();
        let worker = claimed.worker;
        claimed.set_due(due);
        self.dues.remove(former, id);
        self.dues.insert(due, id, worker);
    }

    /// Ends the waits of a worker. Returns its leases.
    pub(crate) fn end_worker(&mut self, worker: u64) -> Vec<Watch<K>> {
        self.dismiss_requests(worker);
        let own = self.claims_of(worker).into_iter();
        own.filter_map(|id| self.claimed(id)?.lease.clone()).collect()
    }

    /// Makes the claims of a worker due.
    pub(crate) fn check_worker(&mut self, worker: u64) {
        for id in self.claims_of(worker) {
            self.check_now(id);
        }
    }

    /// Returns the claims of a worker, except those that are publishing.
    fn claims_of(&mut self, worker: u64) -> Vec<ClaimId> {
        let worker_of = |id: ClaimId| Some(self.entries[id.entry].claim(id)?.worker);
        let mut own = self.dues.of_worker(worker, worker_of);
        own.retain(|id| self.claimed(*id).is_some_and(|claimed| !claimed.is_publishing()));
        own
    }
}
