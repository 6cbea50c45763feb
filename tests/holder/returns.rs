//! The index returns to its first level after a burst, and keeps every guarantee while it does.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use leasehold::Leases;
use support::growth::{FIRST_FILLER, GROWS_ONCE, active_level, crowd, divert, growths};
use support::threads::spawn_in;
use support::{RECLAIMED, TERM, TICK, Task, World};

/// The requests after which an index that has grown once returns, on average.
const SURVEY: u64 = if cfg!(leasehold_tiny) { 100 } else { 65_536 };

/// Grants and releases so many keys, one at a time.
fn trickle(leases: &Leases<u64>, count: u64) {
    let holder = leases.holder("trickle", TERM);
    for number in 0..count {
        drop(holder.acquire(2 * FIRST_FILLER + number).wait().unwrap());
    }
}

/// Sends requests until the first level is active. Returns about how many that took, unless a million are not enough.
fn settle(leases: &Leases<u64>) -> Option<u64> {
    const STEP: u64 = SURVEY / 8;
    let has_returned = |_: &u64| {
        trickle(leases, STEP);
        active_level(leases) == 0
    };
    (STEP..1_000_000).step_by(STEP as usize).find(has_returned)
}

/// Holds many keys at once, and releases them. Returns whether the top was active at the peak.
fn burst(leases: &Leases<u64>) -> bool {
    let _held = crowd(leases, GROWS_ONCE, &|key| key);
    active_level(leases) > 0
}

#[test]
#[cfg(not(leasehold_tiny))] // That index is full with four keys.
fn leases_that_stay_above_exclude_hand_over_and_expire() {
    const STAYING: u64 = 1_000;
    let world = World::new();
    let fillers = crowd(&world.leases, GROWS_ONCE, &|key| key);
    let mut staying = Vec::from_iter((0..STAYING).map(|key| world.acquire("ann", key)));
    drop(fillers);
    settle(&world.leases).expect("it returns without a sweep");
    // Nearly every line has its marks rechecked.
    trickle(&world.leases, SURVEY);
    assert!((0..STAYING).all(|key| !world.is_free(key)));

    for lease in staying.split_off(STAYING as usize / 2) {
        let mut waiter = Task::waiting(world.holder("bob").acquire(*lease.key()));
        let token = lease.token();
        drop(lease);
        assert!(waiter.run().unwrap().unwrap().token() > token);
    }
    world.jump(RECLAIMED + TICK);
    assert_eq!(world.leases.stats().expirations, STAYING / 2);
    assert!(staying.iter().all(|hung| world.acquire("bob", *hung.key()).token() > hung.token()));
    assert_eq!((growths(&world.leases), active_level(&world.leases)), (1, 0));
}

#[test]
#[cfg(not(leasehold_tiny))] // Its levels have about one size.
fn a_larger_top_waits_longer_and_is_used_again() {
    let world = World::new();
    drop(crowd(&world.leases, 45_000, &|key| key));
    let requests = settle(&world.leases).unwrap();
    assert!((2 * SURVEY..8 * SURVEY).contains(&requests), "{requests}");

    // The top has marked the classes of these keys as drained.
    let _below = Vec::from_iter((0..1_000).map(|key| world.acquire("ann", key)));
    burst(&world.leases);
    assert_eq!((growths(&world.leases), active_level(&world.leases)), (2, 2));
    assert!((0..1_000).all(|key| !world.is_free(key)));
}

#[test]
#[cfg(not(leasehold_tiny))] // That index returns within a few requests.
fn it_stays_on_the_top_while_many_keys_are_held() {
    let world = World::new();
    let _held = crowd(&world.leases, GROWS_ONCE, &|key| key);
    for _ in 0..4 {
        trickle(&world.leases, SURVEY / 2);
        assert_eq!(active_level(&world.leases), 1);
    }
}

#[test]
#[cfg(not(leasehold_tiny))] // That index returns within a few requests.
fn it_stays_on_the_top_between_waves() {
    let world = World::new();
    for _ in 0..10 {
        drop(crowd(&world.leases, 2 * GROWS_ONCE, &|key| key));
        trickle(&world.leases, GROWS_ONCE);
        assert_eq!(active_level(&world.leases), 1);
    }
}

/// The key moves between cells, queues and the table, while another thread moves the index up and down.
#[test]
fn threads_exclude_each_other_across_returns_and_growths() {
    const CYCLES: usize = if cfg!(leasehold_tiny) { 50 } else { 2 };
    let world = World::new();
    let last_token = AtomicU64::new(0);
    let is_done = AtomicBool::new(false);
    let contend = || {
        let me = world.holder("worker");
        for round in (0_u64..).take_while(|_| !is_done.load(Relaxed)) {
            let _diverted = (round % 7 == 0).then(|| divert(&world.leases, 1));
            let lease = me.acquire(1).wait().unwrap();
            let token = lease.token().get();
            assert!(last_token.swap(u64::MAX, Relaxed) < token);
            assert_eq!(last_token.swap(token, Relaxed), u64::MAX);
        }
    };
    let cycles = thread::scope(|scope| {
        for _ in 0..2 {
            spawn_in(scope, contend);
        }
        let completes = |_: &usize| burst(&world.leases) && settle(&world.leases).is_some();
        let cycles = (0..2 * CYCLES).filter(completes).take(CYCLES).count();
        is_done.store(true, Relaxed);
        cycles
    });
    assert_eq!(cycles, CYCLES);
    assert!(world.is_empty());
}
