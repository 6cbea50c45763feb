//! What a burst of held keys leaves behind.
#![cfg(not(leasehold_tiny))]

use std::future::pending;
use std::time::Duration;

use leasehold::{KeyedLock, Lease};
use support::growth::{crowd, growths};
use support::keys::{Census, Odd};
use support::{TERM, Task, World};

const TERMS: u32 = 4;
const REQUESTS_PER_TERM: u32 = 1_000;

/// Takes leases at a steady rate, and returns how often per term a sweep was due.
fn wake_ups(burst: u64, hold: fn(&World, Lease<u64>)) -> u32 {
    let world = World::new();
    drop(crowd(&world.leases, burst, &|key| key));
    assert_eq!(growths(&world.leases) > 0, burst > 0);
    // The table forgets the keys of the burst.
    (0..4).for_each(|_| world.jump(200 * TERM));
    let step = TERM / REQUESTS_PER_TERM;
    let mut wake_ups = 0;
    for key in 0..TERMS * REQUESTS_PER_TERM {
        hold(&world, world.acquire("ann", key.into()));
        let next = world.table.sweep(usize::MAX).unwrap().next_in;
        wake_ups += u32::from(next.is_some_and(|next| next <= step));
        world.jump(step);
    }
    wake_ups.div_ceil(TERMS)
}

#[test]
fn released_leases_share_their_scans() {
    let ways: [fn(&World, Lease<u64>); 5] = [
        |_, lease| drop(lease),
        |_, mut lease| drop(lease.renew_for(Duration::MAX)),
        |_, mut lease| drop(Task::waiting(lease.renew_until(pending::<()>()))),
        |_, mut lease| drop(Task::waiting(lease.run(async |_| pending::<()>().await))),
        |world, _lease| drop(world.leases.ends()),
    ];
    for (way, hold) in ways.into_iter().enumerate() {
        for burst in [0, 25_000] {
            let wake_ups = wake_ups(burst, hold);
            assert!((1..=14).contains(&wake_ups), "way {way} after {burst}: {wake_ups}");
        }
    }
}

#[test]
fn hand_overs_share_the_timers_of_64_stripes() {
    let wake_ups = wake_ups(25_000, |world, lease| {
        let mut heir = Task::waiting(world.holder("bob").acquire(*lease.key()));
        drop(lease);
        drop(heir.run().unwrap());
    });
    assert!((1..=64 + 8).contains(&wake_ups), "{wake_ups}");
}

#[test]
fn only_the_few_keys_that_had_to_use_the_table_stay_alive() {
    let census = Census::new();
    let lock = KeyedLock::<Odd>::new();
    drop(Vec::from_iter((0..10_000).map(|id| lock.try_lock(Odd::new(id, &census)).unwrap())));
    assert!(census.alive() < 500, "{}", census.alive());
}
