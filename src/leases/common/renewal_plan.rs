//! Until when a timer renews a lease. It takes no lock, so a paused worker cannot hold that timer up.
//!
//! An event may race with a later call of its task. So each call stores a different limit. The event reads the limit,
//! checks that its wait has not ended, and lowers the limit by CAS. That fails if the task has asked again.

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
        // Release: an event that reads this limit finds that earlier waits have ended. It is a swap, as loom does not order
        // a store after a racing CAS.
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

    /// Names the limit for a simulated discard.
    #[inline]
    pub(crate) fn name_limit<'a>(&'a self, words: &mut Words<'a>) {
        words.atomic(&self.limit);
    }
}
