//! Replaces the `World` of the holder's tests, which run here a second time: the same leases, but a grantor elsewhere
//! grants them.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::{DefaultHashBuilder, LeaseTable};
use leasehold::testing::store::Store;
use leasehold::{Holder, Lease, Leases};

use crate::support::TERM;

pub(crate) struct World {
    pub(crate) clock: ManualClock,
    pub(crate) table: LeaseTable<u64, DefaultHashBuilder, ManualClock>,
    pub(crate) leases: Leases<u64>,
    store: Store<u64>,
}

impl World {
    /// Remote leases have no fast path to turn off.
    pub(crate) fn shared() -> Self {
        Self::new()
    }

    pub(crate) fn new() -> Self {
        let clock = ManualClock::new();
        let table = LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand();
        let (table, store) = (table.build().unwrap(), Store::by_hand(clock.clone()));
        // These tests let much time pass at once, and so need a long promise.
        let timing = Timing::new(TERM * 1_000).unwrap();
        let leases = Leases::with_table(store.connect(timing), table.clone());
        Self { clock, table, leases, store }
    }

    pub(crate) fn holder(&self, name: &str) -> Holder<u64> {
        self.leases.holder(name, TERM)
    }

    pub(crate) fn acquire(&self, name: &str, key: u64) -> Lease<u64> {
        self.holder(name).acquire(key).if_free().wait().unwrap()
    }

    pub(crate) fn is_free(&self, key: u64) -> bool {
        self.holder("a stranger").acquire(key).if_free().wait().is_ok()
    }

    pub(crate) fn sweep(&self) {
        self.store.run();
        while self.table.sweep(1_000).unwrap().more {}
    }

    pub(crate) fn jump(&self, time: Duration) {
        self.clock.advance(time);
        self.sweep();
    }

    pub(crate) fn pass(&self, time: Duration) {
        let step = TERM / 48;
        let whole = time.as_micros() / step.as_micros();
        for _ in 0..whole {
            self.jump(step);
        }
        self.jump(time - step * u32::try_from(whole).unwrap());
    }
}
