//! The part of a runner's state that belongs to one worker.

use core::task::Waker;

use super::job::Job;
use super::source::NextJob;
use crate::threads::Watchdog;

pub(super) struct WorkerSlot<T, K> {
    pub(super) job: Option<Job<T, K>>,
    /// A task's pending request for a job, between its polls. The backstop can withdraw it.
    pub(super) request: Option<NextJob<T, K>>,
    /// The worker has begun a job, and not asked for the next. That includes the callbacks after the handler.
    pub(super) is_busy: bool,
    pub(super) is_abandoned: bool,
    /// The thread is surplus, and exits instead of claiming a job.
    pub(super) is_retired: bool,
    /// Is set while a thread is awake. Outside the handler it also runs user code, such as callbacks and destructors.
    pub(super) watchdog: Option<Watchdog>,
    /// Interrupts the worker when the runner stops or abandons it.
    pub(super) waker: Option<Waker>,
}

impl<T, K> WorkerSlot<T, K> {
    pub(super) fn new() -> Self {
        Self {
            job: None,
            request: None,
            is_busy: false,
            is_abandoned: false,
            is_retired: false,
            watchdog: None,
            waker: None,
        }
    }
}
