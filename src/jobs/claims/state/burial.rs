//! When items are buried, and how many dead letters stay.
//!
//! The default attempts outlast an outage of hours. A *batch* must not wait that long: that is a [closed queue](State::is_batch), or a
//! request `until_empty`. So it buries the items that have had [`BATCH_ATTEMPTS`], but only once it has nothing else to wait for.

use super::State;
use crate::jobs::claims::entry::Stage;
use crate::jobs::claims::groups::Group;
use crate::jobs::runner::DEFAULT_ATTEMPTS;
use crate::jobs::runner::backend::ErrorFormat;
use crate::key::Key;
use crate::monitor::attempts::JobEvent;
use crate::sync::std_arc::Arc;

/// With the runner's default backoff, the last of them starts after 31 to 47 s.
const BATCH_ATTEMPTS: u32 = 6;
/// How many dead letters stay, besides as many as the largest backlog had items.
pub(super) const DEAD_LETTERS: usize = 10_000;
/// After so many burials and the rest of their group, a batch releases the lock.
const BURIALS_PER_CHANGE: u64 = 256;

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
        self.max_buried = self.max_buried.max(items);
    }

    /// Schedules the retry of an item that has just failed.
    pub(super) fn retry(&mut self, id: usize, at: u64) {
        self.count_retry(id);
        self.deferred.log_later(JobEvent::Failed, &self.entries[id]);
        if self.stop_if_periodic(id, at) {
            return;
        }
        self.schedule(id, at);
        let entry = &self.entries[id];
        if self.max_attempts.is_none()
            && entry.attempts() >= BATCH_ATTEMPTS
            && matches!(entry.stage, Stage::Delayed)
        {
            self.backlog.long_retries.insert(id);
        }
    }

    /// Returns whether all requests are part of a batch. Without handles, a queue that has had periodic items is a service.
    pub(super) fn is_batch(&self) -> bool {
        self.ends_repeats || self.is_closed && !self.has_repeats
    }

    /// Returns whether a request is part of a batch that has only long retries left to wait for.
    #[inline]
    pub(super) fn is_batch_stuck(&self, until_empty: bool) -> bool {
        !self.backlog.long_retries.is_empty()
            && (until_empty || self.is_batch())
            && self.claimed_count == 0
            && self.backlog.has_only_long_retries(self.now)
    }

    /// Buries some of the items that a stuck batch would wait for.
    #[cold]
    pub(super) fn bury_long_retries(&mut self) {
        let limit = self.totals.dead_letters + BURIALS_PER_CHANGE;
        while self.totals.dead_letters < limit {
            let Some(id) = self.backlog.long_retries.pop_first() else { return };
            let group = self.entries[id].item.options.group;
            let error = self.entries[id].last_error().unwrap_or_default();
            self.leave_stage(id);
            self.bury(id, JobEvent::Buried);
            if let Some(group) = group {
                self.bury_group(group, &error);
            }
        }
    }

    /// Buries the rest of a group in its order. It must all go under one lock, or a worker would get its next item.
    fn bury_group(&mut self, group: Group, error: &str) {
        let reason = format_args!("a batch gave up on an earlier item of its group: {error}");
        let reason: Arc<str> = ErrorFormat::default().describe(&reason).into();
        while let Some(id) = self.groups.head(group) {
            let entry = &mut self.entries[id];
            entry.set_failures(entry.attempts(), Some(reason.clone()));
            self.leave_stage(id);
            self.bury(id, JobEvent::Buried);
        }
    }

    /// Buries an item that is in no stage, and discards the oldest dead letters beyond the limit.
    pub(super) fn bury(&mut self, id: usize, event: JobEvent) {
        // An outage can bury a whole backlog, which is in memory already. Measuring that here costs a push nothing.
        let backlog = self.len().min(self.producers.capacity);
        self.max_buried = self.max_buried.max(backlog + DEAD_LETTERS);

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
