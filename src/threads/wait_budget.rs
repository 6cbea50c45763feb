//! How long one call of `shrink_to_fit` waits for other threads: for another shrinker, for requests, and for a sweep.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use core::cell::Cell;
use core::marker::PhantomData;
use core::time::Duration;
use std::time::Instant;

use crate::sync::IS_MODEL;

/// All waits of a call together take at most this long.
const BUDGET: Duration = Duration::from_secs(1);
/// The time between two attempts. It is longer on busy CPUs, as are the steps of the other threads.
const NAP: Duration = Duration::from_micros(250);
/// A running request takes its step in well under a nap. So many outlast a few time slices, for one that was preempted.
const NAPS_FOR_REQUESTS: u32 = 200;

std::thread_local! {
    /// The number of this thread's [`NoWait`] guards.
    static NO_WAITS: Cell<u32> = const { Cell::new(0) };
    /// The naps that this thread has taken.
    #[cfg(test)]
    pub(crate) static NAPS: Cell<u32> = const { Cell::new(0) };
}

/// Marks a sweep or a shrink. If the user's code starts a shrink within it, that one does not wait: it could be waiting
/// for its own thread.
pub(crate) struct NoWait(PhantomData<*const ()>);

impl NoWait {
    pub(crate) fn begin() -> Self {
        NO_WAITS.set(NO_WAITS.get() + 1);
        Self(PhantomData)
    }
}

impl Drop for NoWait {
    fn drop(&mut self) {
        NO_WAITS.set(NO_WAITS.get() - 1);
    }
}

/// The time that a call has left for waiting. Its work in between does not count.
pub(crate) struct WaitBudget {
    left: Cell<Duration>,
    _for_nested_calls: NoWait,
}

impl WaitBudget {
    #[inline]
    pub(crate) fn new() -> Self {
        // A model does not wait: its other schedules cover the threads that have moved on.
        let left = if IS_MODEL || NO_WAITS.get() > 0 { Duration::ZERO } else { BUDGET };
        Self { left: Cell::new(left), _for_nested_calls: NoWait::begin() }
    }

    /// Repeats an attempt until it succeeds. Returns `None` if the budget runs out first.
    #[inline]
    pub(crate) fn wait_for<T>(&self, attempt: impl FnMut() -> Option<T>) -> Option<T> {
        self.retry(u32::MAX, attempt)
    }

    /// Like [`wait_for`](Self::wait_for), but gives up early on a request that has stalled, as growth may be paused meanwhile.
    #[inline]
    pub(crate) fn wait_for_requests<T>(&self, attempt: impl FnMut() -> Option<T>) -> Option<T> {
        self.retry(NAPS_FOR_REQUESTS, attempt)
    }

    #[inline]
    fn retry<T>(&self, mut naps: u32, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        let mut result = attempt();
        while result.is_none() && naps > 0 && !self.left.get().is_zero() {
            let began = Instant::now();
            std::thread::sleep(NAP);
            #[cfg(test)]
            NAPS.set(NAPS.get() + 1);
            naps -= 1;
            // An attempt can be slow too, so it counts as waiting.
            result = attempt();
            self.left.set(self.left.get().saturating_sub(began.elapsed()));
        }
        result
    }
}
