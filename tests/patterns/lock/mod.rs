//! Keyed locks that never expire.

mod guarantees;
mod reports;
mod requests;
mod simulation;
mod uses;

use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::ManualClock;

const SECOND: Duration = Duration::from_secs(1);

/// The clock of timeouts and reports.
struct Time {
    clock: ManualClock,
    leases: Leases<u64>,
}

impl Time {
    fn new() -> Self {
        let clock = ManualClock::new();
        Self { leases: Leases::builder().clock(clock.clone()).sweep_by_hand().build(), clock }
    }

    fn jump(&self, time: Duration) {
        self.clock.advance(time);
        self.leases.sweep();
    }

    fn pass(&self, seconds: u32) {
        (0..seconds).for_each(|_| self.jump(SECOND));
    }
}
