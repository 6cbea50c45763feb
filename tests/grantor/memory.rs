//! The memory of remote leases in this process.

use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::store::Store;

use super::World;
use crate::support::{TERM, Task};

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

#[test]
fn a_shrink_gives_back_the_slots_of_remote_leases_and_keeps_the_survivor() {
    let world = World::new();
    let holder = world.holder("ann");
    let mut burst = Vec::from_iter((0..5_000).map(|key| holder.acquire(key).wait().unwrap()));
    let mut survivor = burst.pop().unwrap();
    let mut heir = Task::waiting(world.holder("bob").acquire(*survivor.key()));
    drop(burst);
    world.sweep();
    let kept = world.leases.memory_bytes();
    world.leases.shrink_to_fit();
    let left = world.leases.memory_bytes();
    assert!(!cfg!(target_os = "linux") || left < kept * 2 / 3, "{left} of {kept} bytes are left");

    for _ in 0..4 {
        world.pass(TERM / 2);
        survivor.renew().unwrap();
        assert!(heir.run().is_none());
    }
    let token = survivor.token();
    drop(survivor);
    world.pass(TERM / 2);
    assert!(heir.run().unwrap().unwrap().token() > token);
}
