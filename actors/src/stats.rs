//! What a set counts.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The metrics of a set. Returned by [`Actors::stats`](crate::Actors::stats), and exported by
/// [`to_text`](Self::to_text).
///
/// `running` is the gauge `leasehold_actors_running`. The others count from the creation of the set, and are exported
/// as `leasehold_actors_starts_total` and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Instances, including those that start, stop or wait for a backoff.
    pub running: usize,
    /// Calls of `start`.
    pub starts: u64,
    /// Instances that ended with a [`Failure`](crate::Failure).
    pub failures: u64,
    /// Instances that were stopped to make room.
    pub evictions: u64,
    /// Messages that got `NotBegun`, `MailboxFull` or `TooManyActors`.
    pub rejections: u64,
    /// One-way messages that were accepted, and dropped before they began.
    pub lost_messages: u64,
    /// Timers that were dropped without a run or a stop.
    pub lost_timers: u64,
}

/// The totals of [`Stats`].
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) starts: Counter,
    pub(crate) failures: Counter,
    pub(crate) evictions: Counter,
    pub(crate) rejections: Counter,
    pub(crate) lost_messages: Counter,
    pub(crate) lost_timers: Counter,
}

impl Counters {
    pub(crate) fn snapshot(&self, running: usize) -> Stats {
        Stats {
            running,
            starts: self.starts.get(),
            failures: self.failures.get(),
            evictions: self.evictions.get(),
            rejections: self.rejections.get(),
            lost_messages: self.lost_messages.get(),
            lost_timers: self.lost_timers.get(),
        }
    }
}

/// A total that publishes no other memory, so its operations are relaxed.
#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        if count > 0 {
            self.0.fetch_add(count, Relaxed);
        }
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}
