//! How a claim ends, and what becomes of its item.

use super::State;
use crate::jobs::claims::claimed::Claimed;
use crate::jobs::claims::entry::{ClaimId, Entry, Failures, Item, Outcome, Stage};
use crate::key::Key;
use crate::leases::{Cause, Watch};
use crate::monitor::attempts::JobEvent;
use crate::sync::std_arc::Arc;

/// What is left of an item that was finished, for the caller to drop.
type Finished<K, T> = (Arc<Item<K, T>>, Option<Watch<K>>, Option<K>, Option<Arc<Failures>>);

impl<K: Key, T> State<K, T> {
    /// Keeps a claim until its worker ends it, whatever becomes of its lease. `None`: it is not the current one.
    pub(crate) fn start_publishing(&mut self, id: ClaimId) -> Option<()> {
        let claimed = self.claimed(id)?;
        let due = claimed.due();
        claimed.transition_to_publishing();
        self.dues.remove(due, id);
        Some(())
    }

    /// Finishes an item that has no rerun. `None`: the claim is not the current one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn finish(&mut self, id: ClaimId) -> Option<Finished<K, T>> {
        let due = self.claimed(id)?.due();
        self.dues.remove(due, id);
        self.totals.finished += 1;
        self.claimed_count -= 1;
        // The closure drops no field, as the whole entry would be copied for that.
        let finished = self.entries.remove_with(id.entry, |entry| {
            let Entry { item, failures, lease_key, stage, .. } = entry;
            let lease = if let Stage::Claimed(claimed) = stage { claimed.lease } else { None };
            (item, lease, lease_key, failures)
        });
        let (item, ..) = &finished;
        if let Some(group) = item.options.group {
            self.leave_group(group, id.entry);
        }
        Some(finished)
    }

    #[inline(always)]
    pub(crate) fn has_rerun(&self, id: ClaimId) -> bool {
        !self.reruns.is_empty()
            && self.reruns.contains_key(&id.entry)
            && self.entries[id.entry].claim(id).is_some()
    }

    /// Ends a claim and keeps its entry. `None`: it is not the current one, and nothing changes.
    pub(crate) fn end(&mut self, id: ClaimId, outcome: Outcome) -> Option<Stage<K>> {
        self.end_at(id, outcome, self.now)
    }

    /// Ends a claim as of the tick `at`, which is in the past if its lease expired unnoticed.
    pub(super) fn end_at(&mut self, id: ClaimId, outcome: Outcome, at: u64) -> Option<Stage<K>> {
        let Claimed { is_in_batch, delay_if_lost, .. } = *self.claimed(id)?;
        let repeat_if_failed = self.take_repeat_if_failed(id);
        let id = id.entry;
        let stage = self.leave_stage(id);
        let outcome = match outcome {
            // Without a delay the item would spin forever, and a limit that the user has set covers every run.
            Outcome::Postponed(error, delay) if delay.is_zero() || self.max_attempts.is_some() => {
                Outcome::Failed(error, delay)
            }
            outcome => outcome,
        };
        if let Some((item, ready_at)) = self.reruns.remove(&id) {
            self.note_superseded(id, outcome);
            // The newer item supersedes this one, whatever the outcome.
            self.replace(id, item);
            self.schedule(id, ready_at.max(at));
            return Some(stage);
        }
        let has_attempts = self.entries[id].attempts().saturating_add(1) < self.max_attempts();
        let entry = &mut self.entries[id];
        match outcome {
            Outcome::Finished => unreachable!("a rerun stays until its claim ends"),
            Outcome::Repeated(delay) => {
                self.totals.finished += 1;
                self.repeat(id, delay, None);
            }
            Outcome::NotClaimed if entry.is_last_run() => self.discard(id),
            Outcome::NotClaimed => {
                self.backlog.add_ready(entry.item.options.priority, entry.turn(id));
            }
            Outcome::KeyHeld(delay) => self.put_off(id, delay),
            Outcome::Dropped => {
                let backoff = entry.count_drop();
                if !self.stop_if_periodic(id, self.after(backoff)) {
                    self.put_off(id, backoff);
                }
            }
            Outcome::Postponed(reason, delay) => {
                self.note_postponement(id, reason);
                self.count_retry(id);
                if !self.stop_if_periodic(id, self.after(delay)) {
                    self.put_off(id, delay);
                }
            }
            Outcome::Failed(error, _) | Outcome::Crashed(error)
                if let Some(delay) = repeat_if_failed =>
            {
                self.give_up_run(id, delay, error);
            }
            Outcome::Failed(error, delay) => {
                self.fail(id, error, has_attempts.then_some(self.after(delay)));
            }
            Outcome::Crashed(error) => {
                let retry_at =
                    if delay_if_lost == 0 { at } else { self.now.saturating_add(delay_if_lost) };
                // Any item of a batch may have caused the crash, so each one is tried alone before it is buried.
                self.fail(id, error, (has_attempts || is_in_batch).then_some(retry_at));
            }
            Outcome::Buried(error) => self.fail(id, error, None),
        }
        Some(stage)
    }

    /// Counts and logs the outcome of a claim whose item has a rerun.
    fn note_superseded(&mut self, id: usize, outcome: Outcome) {
        match outcome {
            Outcome::Finished | Outcome::Repeated(_) => self.totals.finished += 1,
            // The key runs again, so even a last attempt leaves no dead letter.
            Outcome::Failed(error, _) | Outcome::Crashed(error) | Outcome::Buried(error) => {
                self.entries[id].count_failure(error);
                self.deferred.log_later(JobEvent::Failed, &self.entries[id]);
                self.totals.retries += 1;
            }
            Outcome::Postponed(reason, _) => {
                self.note_postponement(id, reason);
                self.totals.retries += 1;
            }
            Outcome::NotClaimed | Outcome::KeyHeld(_) | Outcome::Dropped => {}
        }
    }

    /// Stores the reason of a postponement, and logs it.
    fn note_postponement(&mut self, id: usize, reason: Arc<str>) {
        let entry = &mut self.entries[id];
        entry.set_failures(entry.attempts(), Some(reason));
        self.deferred.log_later(JobEvent::Postponed, entry);
    }

    /// Counts a failed or postponed run of an item that has no rerun, unless no other run follows.
    pub(super) fn count_retry(&mut self, id: usize) {
        self.totals.retries += u64::from(!self.entries[id].is_last_run());
    }

    /// Counts a failed attempt. Buries the item unless there is a tick for its retry.
    fn fail(&mut self, id: usize, error: Arc<str>, retry_at: Option<u64>) {
        self.entries[id].count_failure(error);
        match retry_at {
            Some(at) => self.retry(id, at),
            None => self.bury(id, JobEvent::FailedAndBuried),
        }
    }

    /// Returns how the lease of a claim ended, which its worker has dropped, and whether the worker was panicking when
    /// it claimed the item. `None`: there was no lease yet.
    pub(crate) fn cause(&mut self, id: ClaimId) -> Option<(Cause, bool)> {
        let claimed = self.claimed(id)?;
        Some((claimed.lease.as_ref()?.cause()?, claimed.was_panicking))
    }
}
