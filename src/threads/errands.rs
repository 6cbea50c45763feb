//! Queues of user code that a supervisor must not run itself.

use core::time::Duration;
use std::collections::VecDeque;
use std::time::Instant;

use crate::sync::time;

/// How long an errand may hold up those behind it, before another thread takes them over.
pub(crate) const PATIENCE: Duration = Duration::from_millis(50);
/// The most threads of one queue. Further errands wait until a blocked one returns.
const MAX_THREADS: usize = 64;

/// The kinds of errand. Each has its own queue, so that no caller waits for another's destructor.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Errand {
    /// Wakers and callbacks. If their thread fails to spawn, the supervisor runs them, or no caller would be notified.
    Notify,
    /// Destructors. They wait for a thread.
    Dispose,
}

pub(super) struct Errands {
    queue: VecDeque<Box<dyn FnOnce() + Send>>,
    pub(super) threads: usize,
    /// When a thread last started, or took an errand.
    progress: Instant,
}

impl Errands {
    #[inline]
    pub(super) fn new() -> Self {
        Self { queue: VecDeque::new(), threads: 0, progress: time::now() }
    }

    #[inline]
    pub(super) fn push(&mut self, errand: Box<dyn FnOnce() + Send>) {
        self.queue.push_back(errand);
    }

    /// Returns the next errand for a thread. After `None`, that thread no longer counts.
    #[inline]
    pub(super) fn pop(&mut self) -> Option<Box<dyn FnOnce() + Send>> {
        let errand = self.queue.pop_front();
        if errand.is_some() {
            self.progress = time::now();
        } else {
            (self.threads, self.queue) = (self.threads - 1, VecDeque::new());
        }
        errand
    }

    /// Returns whether errands are queued, and may get another thread.
    #[inline]
    pub(super) fn may_need_thread(&self) -> bool {
        !self.queue.is_empty() && self.threads < MAX_THREADS
    }

    /// Returns when the threads count as blocked, if they take no errand for `patience`. `None`: there are none.
    #[inline]
    pub(super) fn stalls_at(&self, patience: Duration) -> Option<Instant> {
        (self.threads > 0).then(|| self.progress + patience)
    }

    #[inline]
    pub(super) fn add_thread(&mut self) {
        (self.threads, self.progress) = (self.threads + 1, time::now());
    }
}
