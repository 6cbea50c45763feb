//! Waiting for a step of another thread that is too short to be worth a wake-up, unless that thread is preempted.

use core::time::Duration;
use std::time::Instant;

use crate::sync::{thread, time};

/// How long a waiter only yields. A model's time stands still, so it never sleeps.
const YIELDING: Duration = Duration::from_micros(200);
const SLEEP_MAX: Duration = Duration::from_millis(10);
/// How long a caller waits for a thread that may be blocked in the user's code.
const LIMIT: Duration = Duration::from_millis(100);

/// A backoff, with the time of its first pause.
#[derive(Default)]
pub(crate) struct ShortWait(Option<Instant>);

impl ShortWait {
    /// Lets other threads run, for a quarter of the time that has been waited so far.
    pub(crate) fn pause(&mut self) {
        let waited = self.waited();
        if waited < YIELDING {
            thread::yield_now();
        } else {
            // Parking could consume the wake-up of a blocking insert.
            std::thread::sleep((waited / 4).min(SLEEP_MAX));
        }
    }

    /// Pauses, or returns `false` if the wait has lasted for [`LIMIT`].
    pub(super) fn try_pause(&mut self) -> bool {
        let has_time = self.waited() < LIMIT;
        if has_time {
            self.pause();
        }
        has_time
    }

    fn waited(&mut self) -> Duration {
        let now = time::now();
        now - *self.0.get_or_insert(now)
    }
}
