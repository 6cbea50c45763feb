//! When a request that has timed out leaves its queue.
//!
//! Its task may never run again. So the sweeper does not only wake the task: it also *withdraws* the request, and passes on
//! what that was offered.
//!
//! That alone would starve an overloaded key. There the first waiter is always about to time out, so an executor that is a
//! few milliseconds behind would collect no offer at all. Such an executor differs from a blocked one in that its tasks do
//! run, and find their timeouts long past. After each of those, withdrawals are postponed by twice that delay, and by at
//! most [`POSTPONEMENT_MAX`]. A request is postponed only once.

use core::time::Duration;

use crate::clock::TickRate;
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// An executor that is further behind counts as blocked.
const POSTPONEMENT_MAX: Duration = Duration::from_secs(1);

/// The tick until which the executors of a clock count as behind.
#[derive(Default)]
pub(crate) struct Withdrawals(AtomicU64);

impl Withdrawals {
    /// Records that a task has run at `now`, and found that its request has timed out at `tick`.
    pub(super) fn note_timeout(&self, tick: u64, now: u64, rate: TickRate) {
        let latest = now.saturating_add(rate.ticks_floor(POSTPONEMENT_MAX));
        let until = now.saturating_add((now - tick).saturating_mul(2)).min(latest);
        // A punctual task does not cancel what a late one has recorded. A tick after `latest` is from before the clock
        // stepped back.
        // Relaxed, both: a hint.
        if !(until..=latest).contains(&self.0.load(Ordering::Relaxed)) {
            self.0.store(until, Ordering::Relaxed);
        }
    }

    /// Returns the tick to which the withdrawals that are due now are postponed, if they are.
    pub(crate) fn postponed_to(&self, now: u64) -> Option<u64> {
        // Relaxed: a hint.
        Some(self.0.load(Ordering::Relaxed)).filter(|until| now < *until)
    }
}
