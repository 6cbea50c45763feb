//! What a builder passes to its set.

use std::sync::Arc;
use std::time::Duration;

use crate::failure::Failure;
use crate::time::LONGEST;

pub(crate) type FailureHook<K> = Box<dyn Fn(&Failure<K>) + Send + Sync>;

pub(crate) struct Settings<K> {
    pub(crate) name: Arc<str>,
    pub(crate) term: Duration,
    /// How often an idle instance proves that its executor runs.
    ///
    /// Only a distributed set has a heartbeat. In one process, a successor would run on the same executor, so a backlog
    /// is no reason to replace an instance.
    pub(crate) heartbeat: Option<Duration>,
    pub(crate) idle_timeout: Duration,
    pub(crate) max_actors: usize,
    pub(crate) mailbox_capacity: usize,
    pub(crate) on_failure: Option<FailureHook<K>>,
}

impl<K> Settings<K> {
    pub(crate) fn is_distributed(&self) -> bool {
        self.heartbeat.is_some()
    }

    /// Returns for how long an instance keeps its lease between two steps.
    pub(crate) fn rest_limit(&self) -> Duration {
        match self.heartbeat {
            Some(period) => period.saturating_mul(2),
            // Longer than any timer or idle timeout. `Duration::MAX` would cost each message a 128-bit division.
            None => const { LONGEST.saturating_mul(2) },
        }
    }
}
