//! The clock by which the client times its claims and outages.

use std::time::Duration;

use leasehold::clock::{BootClock, Clock};

/// Returns the time on a clock that keeps running while the machine is suspended.
pub(crate) fn now() -> Duration {
    let clock = BootClock::new();
    clock.rate().duration_floor(clock.now())
}
