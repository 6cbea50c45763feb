//! A tick before which no page is due, for threads that must not wait for a sweep.
//!
//! A due page is on the [stack](super::due_pages), or in the schedule, which only the sweeping thread can read. Each of
//! the two has a lower bound here. A tick enters the second before it leaves the first, and a reader loads them in the
//! opposite order, so it misses none.

use crate::sync::atomic::{AtomicU64, Ordering};

/// Both fields are ticks of the clock.
pub(crate) struct Horizon {
    listed: AtomicU64,
    /// Only the sweeping thread writes it.
    scheduled: AtomicU64,
}

impl Horizon {
    pub(super) fn new() -> Self {
        Self { listed: AtomicU64::new(u64::MAX), scheduled: AtomicU64::new(u64::MAX) }
    }

    /// Records the due tick of a page that is on the stack.
    pub(super) fn lower(&self, tick: u64) {
        let lower = |listed: u64| listed.min(tick);
        // Release: the sweep that clears this tick finds the page. Relaxed on failure: it only retries.
        self.listed.update(Ordering::Release, Ordering::Relaxed, lower);
    }

    /// Moves the bound of the stack to the schedule. The sweeping thread takes the stack after this.
    pub(super) fn take_listed(&self) {
        let take = |listed: u64| {
            // Relaxed: the lock of the sweeper's state orders the writers.
            self.set_scheduled(listed.min(self.scheduled.load(Ordering::Relaxed)));
            u64::MAX
        };
        // AcqRel: Acquire pairs with `lower`, and Release with `is_after`. Relaxed on failure: it only retries.
        self.listed.update(Ordering::AcqRel, Ordering::Relaxed, take);
    }

    /// Records when the schedule is next due. A sweep raises that only after it has published its expiries.
    pub(crate) fn set_scheduled(&self, tick: u64) {
        // Release: a thread that finds nothing due finds what the sweep has ended.
        self.scheduled.store(tick, Ordering::Release);
    }

    /// Returns whether a sweep at `now` would find no page due.
    #[cfg(feature = "sessions")]
    pub(crate) fn is_after(&self, now: u64) -> bool {
        // Acquire: if a sweep has cleared this bound, the next load finds it in the other.
        let listed = self.listed.load(Ordering::Acquire);
        // Acquire: pairs with `set_scheduled`.
        now < listed.min(self.scheduled.load(Ordering::Acquire))
    }
}
