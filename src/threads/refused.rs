//! Retries the on-demand threads that the system has refused.
//!
//! The log and the destructors have no caller to return an error to, and no thread of their own to retry on. So the
//! threads that give them work retry before they sleep: sweepers, the renewal thread and supervisors.

use core::time::Duration;

use crate::threads::{destructors, log};

/// The time between two attempts.
const BACKOFF: Duration = Duration::from_millis(50);

/// Starts the threads that are missing. Returns how long the caller may sleep before it calls this again.
pub(crate) fn retry() -> Duration {
    let log_is_waiting = log::retry();
    let destructors_are_waiting = destructors::retry();
    if log_is_waiting || destructors_are_waiting { BACKOFF } else { Duration::MAX }
}
