//! Helpers for tests of sweeps and of reported ends.

use std::hash::BuildHasher;
use std::time::Duration;

use leasehold::Key;
use leasehold::clock::Clock;
use leasehold::table::{EndEvent, LeaseTable, Subscription};

/// The sum of what several sweeps did.
#[derive(Debug, Default)]
pub struct Done {
    pub pages: usize,
    pub expired: u64,
    pub replaced: u64,
    pub delivered: u64,
    pub panics: u64,
    pub next_in: Option<Duration>,
}

/// Sweeps until there is nothing left to do now.
pub fn sweep_all<K: Key, S: BuildHasher, C: Clock>(
    table: &LeaseTable<K, S, C>,
    budget: usize,
) -> Done {
    let mut done = Done::default();
    for _ in 0..100_000 {
        let swept = table.sweep(budget).expect("no other thread sweeps");
        done.pages += swept.pages;
        done.expired += swept.expired;
        done.replaced += swept.replaced;
        done.delivered += swept.delivered;
        done.panics += swept.panics;
        done.next_in = swept.next_in;
        if !swept.more {
            return done;
        }
    }
    panic!("the sweeps do not end: {done:?}");
}

/// Receives all ends that wait in a subscription.
pub fn received<K>(ends: &mut Subscription<K>) -> Vec<EndEvent<K>> {
    std::iter::from_fn(|| ends.try_recv()).collect()
}
