//! When items are buried, and how many dead letters stay.
//!
//! The default attempts outlast an outage of hours. A *batch* must not wait that long: that is a closed queue, or a request
//! `until_empty`. So it buries the items that have had [`BATCH_ATTEMPTS`], but only once it has nothing else to wait for.

use super::State;
use crate::key::Key;
use crate::monitor::attempts::JobEvent;
use crate::patterns::claims::entry::Stage;
use crate::patterns::runner::DEFAULT_ATTEMPTS;

/// With the runner's default backoff, the last of them starts after 31 to 47 s.
const BATCH_ATTEMPTS: u32 = 6;
/// How many dead letters stay, unless the capacity or a batch that gives up is larger.
pub(super) const DEAD_LETTERS: usize = 10_000;
/// The most items that a batch buries before it releases the lock.
const BURIALS_PER_CHANGE: usize = 256;

impl<K: Key, T> State<K, T> {
    pub(super) fn max_attempts(&self) -> u32 {
        self.max_attempts.unwrap_or(DEFAULT_ATTEMPTS)
    }

    pub(crate) fn set_max_attempts(&mut self, attempts: u32) {
        self.max_attempts = Some(attempts);
        self.backlog.long_retries.clear();
    }

    pub(crate) fn set_capacity(&mut self, items: usize) {
        self.producers.capacity = items;
        self.max_buried = items.max(DEAD_LETTERS);
    }

    /// Schedules the retry of an item that has just failed.
    pub(super) fn retry(&mut self, id: usize, at: u64) {
        self.totals.retries += 1;
        self.schedule(id, at);
        let entry = &self.entries[id];
        if self.max_attempts.is_none()
            && entry.attempts() >= BATCH_ATTEMPTS
            && matches!(entry.stage, Stage::Delayed)
        {
            self.backlog.long_retries.insert(id);
        }
        self.deferred.log_later(JobEvent::Failed, entry);
    }

    /// Returns whether a request is part of a batch that has only long retries left to wait for.
    #[inline]
    pub(super) fn is_batch_stuck(&self, until_empty: bool) -> bool {
        !self.backlog.long_retries.is_empty()
            && (until_empty || self.is_closed)
            && self.claimed_count == 0
            && self.backlog.has_only_long_retries(self.now)
    }

    /// Buries some of the items that a stuck batch would wait for.
    #[cold]
    pub(super) fn bury_long_retries(&mut self) {
        // An outage may be all that is wrong with them, so they must not displace each other. They are in memory already.
        self.max_buried = self.max_buried.max(self.len());
        for _ in 0..BURIALS_PER_CHANGE {
            let Some(id) = self.backlog.long_retries.pop_first() else { return };
            self.leave_stage(id);
            self.bury(id, JobEvent::Buried);
        }
    }

    /// Buries an item that is in no stage, and discards the oldest dead letters beyond the limit.
    pub(super) fn bury(&mut self, id: usize, event: JobEvent) {
        let place = self.number();
        let entry = &mut self.entries[id];
        entry.stage = Stage::Buried;
        entry.place = place;
        self.buried.insert(place, id);
        self.totals.dead_letters += 1;
        self.deferred.log_later(event, entry);
        if let Some(group) = entry.item.options.group {
            self.leave_group(group, id);
        }

        while self.buried.len() > self.max_buried {
            let Some((_, oldest)) = self.buried.pop_first() else { break };
            self.totals.discarded += 1;
            self.deferred.log_later(JobEvent::Discarded, &self.entries[oldest]);
            self.discard(oldest);
        }
    }
}
