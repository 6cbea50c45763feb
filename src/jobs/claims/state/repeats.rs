//! Periodic items: how they repeat, and how a removal or closing the queue ends that.

use core::mem;
use core::time::Duration;

use super::State;
use crate::collections::sort::sort_by_rank;
use crate::jobs::claims::entry::{ClaimId, Stage};
use crate::key::Key;
use crate::monitor::attempts::JobEvent;
use crate::sync::std_arc::Arc;

impl<K: Key, T> State<K, T> {
    /// Notes that a runner's handler has asked for a repeat. With a `delay`, the item repeats even if this attempt fails.
    ///
    /// Such a claim is never [finished](Self::finish), so its end [takes](Self::take_repeat_if_failed) the delay.
    pub(crate) fn repeat_if_failed(&mut self, id: ClaimId, delay: Option<Duration>) {
        self.has_repeats = true;
        self.repeats_if_failed.remove(id.number);
        if self.claimed(id).is_none() {
            return;
        }
        self.entries[id.entry].is_periodic = true;
        if let Some(delay) = delay
            && self.max_attempts.is_none()
        {
            self.repeats_if_failed.get_or_insert(id.number, delay);
        }
    }

    pub(super) fn take_repeat_if_failed(&mut self, id: ClaimId) -> Option<Duration> {
        if !self.has_repeats {
            return None;
        }
        let delay = *self.repeats_if_failed.get(id.number)?;
        self.repeats_if_failed.remove(id.number);
        Some(delay)
    }

    /// Counts a failed attempt, and repeats the item instead of retrying or burying it.
    pub(super) fn give_up_run(&mut self, id: usize, delay: Duration, error: Arc<str>) {
        self.entries[id].count_failure(error.clone());
        self.deferred.log_later(JobEvent::FailedAndRepeated, &self.entries[id]);
        self.count_retry(id);
        self.repeat(id, delay, Some(error));
    }

    /// Schedules the next run of an item that is in no stage, behind the other items of its group.
    pub(super) fn repeat(&mut self, id: usize, delay: Duration, last_error: Option<Arc<str>>) {
        self.has_repeats = true;
        let at = self.after(delay);
        let entry = &mut self.entries[id];
        if entry.is_removed {
            return self.discard(id);
        }
        entry.set_failures(0, last_error);
        entry.is_periodic = true;
        // The workers of a closed queue would never stop if they waited for it.
        if self.ends_repeats {
            return self.keep_for_drain(id, at);
        }
        if let Some(group) = entry.item.options.group {
            self.advance_group(group, id);
        }
        self.schedule(id, at);
    }

    /// Discards a periodic item that was removed, or sets it aside in a closed queue, instead of its retry at the tick `at`.
    /// Returns whether it did either. The item is in no stage.
    pub(super) fn stop_if_periodic(&mut self, id: usize, at: u64) -> bool {
        let entry = &self.entries[id];
        if !entry.is_periodic {
            return false;
        }
        if entry.is_removed {
            self.discard(id);
            return true;
        }
        // A stopped queue delivers no retry anyway, so there the item stays ahead of its group.
        let is_set_aside = self.ends_repeats && !self.is_stopped;
        if is_set_aside {
            self.keep_for_drain(id, at);
        }
        is_set_aside
    }

    /// Sets the periodic items aside that wait for a run. The others follow when their claims end.
    pub(super) fn end_repeats(&mut self) {
        if mem::replace(&mut self.ends_repeats, true) || !self.has_repeats {
            return;
        }
        let mut repeats = Vec::new();
        for (id, entry) in self.entries.iter().filter(|(_, entry)| entry.is_periodic) {
            // The order of a group is its head, and then the places of the others.
            match entry.stage {
                Stage::Ready | Stage::Delayed => repeats.push((0, id)),
                Stage::Blocked => repeats.push((entry.place, id)),
                Stage::Claimed(_) | Stage::Buried | Stage::NextRun => {}
            }
        }
        sort_by_rank(&mut repeats, |(rank, _)| *rank);
        for (_, id) in repeats {
            let at = self.entries[id].ready_at();
            self.leave_stage(id);
            self.keep_for_drain(id, at);
        }
    }

    /// Sets an item aside whose next run is due at the tick `at`.
    fn keep_for_drain(&mut self, id: usize, at: u64) {
        let place = self.number();
        let entry = &mut self.entries[id];
        entry.stage = Stage::NextRun;
        entry.place = place;
        entry.since = at;
        self.next_runs.insert(place, id);
        if let Some(group) = entry.item.options.group {
            self.leave_group(group, id);
        }
    }
}
