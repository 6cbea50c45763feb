//! Until when a timer renews a lease. It takes no lock, so a paused worker cannot hold that timer up.
//!
//! Two parties change the limit:
//!
//! - The lease's task *sets* it whenever it asks for renewals, as in `renew_for` or at the start of a wait.
//! - The thread that wakes the task from that wait *lowers* it, in `renew_once_more`. So the lease of a task that was
//!   woken and never runs expires.
//!
//! That thread may be late, and must not lower the limit of the task's next wait. So each wait sets a different limit.
//! The waking thread reads the limit, checks that the wait has not ended, and lowers the limit by CAS. That fails if the
//! task has set it again.

use crate::mem::os::simulated::Words;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_atomic;

/// The limit of the tenure in one roster slot.
#[derive(Default)]
pub(crate) struct RenewalPlan {
    /// The tick at which renewals stop.
    limit: AtomicU64,
    /// Makes unlimited requests differ from each other.
    requests: std_atomic::AtomicU32,
}

impl RenewalPlan {
    #[inline]
    pub(crate) fn limit(&self) -> u64 {
        // Acquire: pairs with `set_limit`.
        self.limit.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn set_limit(&self, tick: u64) {
        // Relaxed: any read-modify-write gives each caller its own number.
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        let limit = tick.min(u64::MAX - u64::from(number));
        // Release: a waking thread that reads this limit finds that earlier waits have ended. It is a swap, as loom does not
        // order a store after a racing CAS.
        self.limit.swap(limit, Ordering::Release);
    }

    /// Lowers the limit to a tick, unless it was set again since it was `seen`.
    #[inline]
    pub(crate) fn lower_limit(&self, seen: u64, tick: u64) {
        // Relaxed, both: a renewal that misses this was under way already.
        let _ =
            self.limit.compare_exchange(seen, tick.min(seen), Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Returns whether the plan equals one that was never used.
    #[inline]
    pub(crate) fn is_zero(&self) -> bool {
        // Relaxed: a caller that relies on it has acquired the slot.
        self.limit() == 0 && self.requests.load(Ordering::Relaxed) == 0
    }

    /// Names the limit for a simulated purge.
    #[inline]
    pub(crate) fn name_limit<'a>(&'a self, words: &mut Words<'a>) {
        words.atomic(&self.limit);
    }
}
