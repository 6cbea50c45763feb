//! The metrics of a thread pool.

use crate::id::SourceId;
use crate::monitor::figures::{Figure, Value};

/// A snapshot of a thread pool. Returned by [`Pool::metrics`](crate::Pool::metrics), and exported by
/// [`to_text`](Self::to_text).
///
/// Each submitted closure is queued, running, or in exactly one of the five totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct PoolMetrics {
    /// Closures that wait for a thread or for their key.
    pub queued: u64,
    /// Closures that have a thread and a valid lease.
    pub running: u64,
    /// Threads that are [hung](crate::pool::Stats::hung) now.
    pub hung: u64,
    /// The total number of closures that returned under their leases, even if their callers had timed out or left.
    pub finished: u64,
    /// The total number of closures that panicked under their leases.
    pub panicked: u64,
    /// The total number of closures that outlasted their term (`Hung`) or a shutdown's grace (`Interrupted`).
    pub hangs: u64,
    /// The total number of closures that failed with `Full`, `Exhausted` or `Closed`, at submission or in the queue.
    pub rejected: u64,
    /// The total number of closures that never started because their callers had timed out or left.
    pub cancelled: u64,
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) source: SourceId,
}

impl PoolMetrics {
    /// Returns each metric with the value of its `state` label.
    #[inline]
    pub(crate) fn figures(&self) -> [(Option<&'static str>, Figure<'static>); 8] {
        let figure = |name, value, description| Figure {
            name,
            cause: None,
            unit: "{closure}",
            description,
            value,
        };
        let gauge = |state, closures: u64| {
            let closures = Value::Gauge(closures as f64);
            (Some(state), figure("leasehold.pool.closures", closures, "Closures, by state."))
        };
        let counter =
            |name, count, description| (None, figure(name, Value::Counter(count), description));
        [
            gauge("queued", self.queued),
            gauge("running", self.running),
            gauge("hung", self.hung),
            counter("leasehold.pool.finished", self.finished, "Closures that returned."),
            counter("leasehold.pool.panicked", self.panicked, "Closures that panicked."),
            counter("leasehold.pool.hangs", self.hangs, "Closures that lost their leases."),
            counter("leasehold.pool.rejected", self.rejected, "Closures rejected or discarded."),
            counter("leasehold.pool.cancelled", self.cancelled, "Closures cancelled while queued."),
        ]
    }
}
