//! The memory of remote leases in this process.

use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::store::Store;

#[test]
fn a_permit_does_not_make_the_gauge_count_remote_leases_twice() {
    let term = Duration::from_secs(60);
    let clock = ManualClock::new();
    let store = Store::<String>::by_hand(clock.clone());
    let table = LeaseTable::builder().clock(clock).sweep_by_hand().build().unwrap();
    let leases = Leases::with_table(store.connect(Timing::new(term).unwrap()), table);
    let me = leases.holder("ann", term);
    let _held = Vec::from_iter((0..1_000).map(|key| me.acquire(key.to_string()).wait().unwrap()));
    let before = leases.memory_bytes();
    let _permit = me.permit("pool", 2).wait().unwrap();
    assert!(leases.memory_bytes() < before + before / 10);
}
