//! Counts the closures that have no result, and reports the detached ones on standard error. The pool's lock covers this.
//!
//! Closures are discarded in batches, and each batch gets a line at once. They hang one by one, so after a line for
//! hangs, the next ones are added up for an [`INTERVAL`].

use core::mem;
use core::time::Duration;
use std::time::Instant;

use super::error::PoolError;
use crate::sync::time;
use crate::threads::log;

/// In real time, as the pool's clock may stand still or jump.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Failures {
    pub(super) panicked: u64,
    pub(super) hangs: u64,
    pub(super) rejected: u64,
    pub(super) cancelled: u64,
    unreported: Unreported,
    /// The end of the current interval.
    quiet_until: Option<Instant>,
}

/// The detached closures that no line has counted yet, by their error.
#[derive(Default)]
struct Unreported {
    exhausted: u64,
    closed: u64,
    hung: u64,
    interrupted: u64,
}

impl Failures {
    #[inline]
    pub(super) fn count(&mut self, error: &PoolError) {
        match error {
            PoolError::Panicked(_) => self.panicked += 1,
            PoolError::Hung | PoolError::Interrupted => self.hangs += 1,
            PoolError::Full | PoolError::Exhausted | PoolError::Closed => self.rejected += 1,
            // A closure that has started ends with its own outcome, whatever its caller gets.
            PoolError::TimedOut | PoolError::Reentrant => self.cancelled += 1,
        }
    }

    /// Keeps the error of a detached closure for the next report.
    #[inline]
    pub(super) fn add_unreported(&mut self, error: &PoolError) {
        match error {
            PoolError::Exhausted => self.unreported.exhausted += 1,
            PoolError::Closed => self.unreported.closed += 1,
            PoolError::Hung => self.unreported.hung += 1,
            PoolError::Interrupted => self.unreported.interrupted += 1,
            // The panic hook reports a panic, and the caller has caused or seen the others.
            _ => {}
        }
    }

    #[inline]
    pub(super) fn has_unreported(&self) -> bool {
        let Unreported { exhausted, closed, hung, interrupted } = self.unreported;
        exhausted + closed + hung + interrupted > 0
    }

    /// Reports all errors, or returns how long they must wait.
    #[inline]
    pub(super) fn report_if_due(&mut self) -> Option<Duration> {
        if !self.has_unreported() {
            return None;
        }
        let now = time::now();
        match self.quiet_until {
            Some(until) if now < until => Some(until - now),
            _ => {
                self.quiet_until = Some(now + INTERVAL);
                self.report();
                None
            }
        }
    }

    #[inline]
    pub(super) fn report(&mut self) {
        self.report_discarded();
        print("given up on", &mut self.unreported.hung, &PoolError::Hung);
        print("given up on", &mut self.unreported.interrupted, &PoolError::Interrupted);
    }

    #[inline]
    pub(super) fn report_discarded(&mut self) {
        print("discarded", &mut self.unreported.exhausted, &PoolError::Exhausted);
        print("discarded", &mut self.unreported.closed, &PoolError::Closed);
    }
}

impl Drop for Failures {
    /// Reports the closures that were detached after the supervisor had exited.
    #[inline]
    fn drop(&mut self) {
        self.report();
    }
}

/// Queues a line for the `unreported` closures, and resets their number.
#[inline]
fn print(verb: &str, unreported: &mut u64, error: &PoolError) {
    let count = mem::take(unreported);
    // A subscriber gets a warning for each.
    if count > 0 && !log::has_subscriber() {
        log::print(format!("a pool has {verb} {count} detached closures: {error}"));
    }
}
