//! Keyed locks that never expire.

mod fickle;
mod guarantees;
mod readers;
mod reports;
mod requests;
mod shrinking;
mod simulation;
mod timeouts;
mod uses;
mod values;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::ManualClock;

use crate::support::keys::{Census, Odd};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a key without a hook. Every call of it takes one mutex, so races use `u64`.
fn odd(id: u64) -> Odd {
    static CENSUS: LazyLock<Arc<Census>> = LazyLock::new(Census::new);
    Odd::new(id, &CENSUS)
}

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
