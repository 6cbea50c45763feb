//! The metrics of a job queue.

use core::time::Duration;

use crate::id::SourceId;
use crate::monitor::figures::{Figure, Value};

/// A snapshot of a job queue, in process or on PostgreSQL. Returned by the queue's
/// [`metrics`](crate::claims::Claims::metrics) method, and exported by [`to_text`](Self::to_text).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct QueueMetrics {
    /// Jobs that can be claimed now.
    pub ready: u64,
    /// Jobs that workers are running.
    pub claimed: u64,
    /// Jobs that wait for their delay or for a retry.
    pub delayed: u64,
    /// Jobs that are buried now.
    pub buried: u64,
    /// How long the oldest ready, dropped or postponed job has waited since it first became ready.
    pub oldest: Option<Duration>,
    /// How long the oldest job that is held back only by its ordering group has waited.
    pub oldest_blocked: Option<Duration>,
    /// The total number of finished jobs.
    pub finished: u64,
    /// The total number of failed or postponed runs after which the job was scheduled again.
    pub retries: u64,
    /// The total number of times that a job was buried.
    pub dead_letters: u64,
    /// The total number of dead letters that an in-process queue has discarded, because it had [too many](crate::claims::Claims::buried).
    pub discarded: u64,
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) source: SourceId,
}

impl QueueMetrics {
    /// Returns the metrics of a new, empty queue, for implementing one outside this crate. Keep the value, and update its
    /// fields. A `Reporter` takes all its copies for snapshots of one queue, and tells them from those of any other.
    #[must_use]
    pub fn with_new_source() -> Self {
        Self { source: SourceId::mint(), ..Self::default() }
    }

    /// Returns each metric with the value of its `state` label.
    pub(crate) fn figures(&self) -> [(Option<&'static str>, Figure<'static>); 10] {
        let figure =
            |name, unit, value, description| Figure { name, cause: None, unit, description, value };
        let depth = |state, jobs: u64| {
            let jobs = Value::Gauge(jobs as f64);
            (
                Some(state),
                figure("leasehold.queue.jobs", "{job}", jobs, "Jobs in the queue, by state."),
            )
        };
        let counter = |name, count, description| {
            (None, figure(name, "{job}", Value::Counter(count), description))
        };
        let age = |name, age: Option<Duration>, description| {
            (
                None,
                figure(name, "s", Value::Gauge(age.unwrap_or_default().as_secs_f64()), description),
            )
        };
        [
            depth("ready", self.ready),
            depth("claimed", self.claimed),
            depth("delayed", self.delayed),
            depth("buried", self.buried),
            age(
                "leasehold.queue.oldest.age",
                self.oldest,
                "Age of the oldest ready or postponed job.",
            ),
            age(
                "leasehold.queue.oldest_blocked.age",
                self.oldest_blocked,
                "Age of the oldest job that waits for its ordering group.",
            ),
            counter("leasehold.queue.finished", self.finished, "Jobs that were finished."),
            counter("leasehold.queue.retries", self.retries, "Retries after failed attempts."),
            counter("leasehold.queue.dead_letters", self.dead_letters, "Jobs that were buried."),
            counter(
                "leasehold.queue.discarded",
                self.discarded,
                "Dead letters that were discarded.",
            ),
        ]
    }
}
