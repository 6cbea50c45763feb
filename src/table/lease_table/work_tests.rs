//! The work of one call does not grow with the table.

use std::sync::mpsc;
use std::time::Duration;

use crate::clock::{Clock, ManualClock};
use crate::id::HolderId;
use crate::key::hasher::DefaultHashBuilder;
use crate::sync::wake::waker_fn;
use crate::table::builder::Builder;
use crate::table::grant::Grant;
use crate::table::lease_table::LeaseTable;
use crate::table::store::hash::Hash;
use crate::table::store::slot::SLOTS;
use crate::table::store::steps::steps_of;

type Table = LeaseTable<u64, DefaultHashBuilder, ManualClock>;

const TERM: Duration = Duration::from_secs(60);
/// The number of chores in each step of a sweep with a small budget.
const CHORES: usize = 1_024;

fn builder() -> Builder<u64, DefaultHashBuilder, ManualClock> {
    LeaseTable::builder().clock(ManualClock::new()).sweep_by_hand()
}

fn hold(table: &Table, key: u64) -> Grant {
    table.try_acquire(&key, HolderId::new(1).unwrap(), TERM).unwrap().into_grant()
}

#[test]
fn a_nearly_full_table_finds_an_idle_resource_within_a_few_pages() {
    const CAPACITY: u64 = 500 * SLOTS as u64;
    const IDLE: u64 = 200;
    const GRANTS: u64 = 2_000;
    let table = builder().shards(4).max_capacity(CAPACITY as usize).build().unwrap();
    let grants = Vec::from_iter((0..CAPACITY).map(|key| hold(&table, key)));
    let mut oldest = grants.into_iter();
    let mut release = || table.release(oldest.next().unwrap()).unwrap();
    (0..IDLE).for_each(|_| release());
    let steps = steps_of(|| {
        for key in CAPACITY..CAPACITY + GRANTS {
            release();
            hold(&table, key);
        }
    });
    assert!(steps as u64 <= 15 * GRANTS, "{steps} steps for {GRANTS} grants");
}

/// Recurring keys fill 80% of the limit, and a tenth of the requests are for one-off keys. `request` makes one.
/// Returns how many in a thousand of the recurring requests insert their key again.
#[cfg(not(leasehold_tiny))]
fn reinsertions_per_mille(table: &Table, limit: u64, request: &dyn Fn(u64)) -> u64 {
    let recurring = limit * 8 / 10;
    let mut rng = fastrand::Rng::with_seed(limit);
    let mut one_off = recurring..;
    let mut run = |rounds: u64| {
        for _ in 0..rounds {
            (0..9).for_each(|_| request(rng.u64(..recurring)));
            request(one_off.next().unwrap());
        }
    };
    let insertions = || table.stats().evictions + table.resource_count() as u64;
    run(limit);
    let before = insertions();
    run(limit);
    (insertions() - before - limit) * 1_000 / (9 * limit)
}

#[cfg(not(leasehold_tiny))]
fn use_for_a_tick(table: &Table, key: u64) {
    table.release(hold(table, key)).unwrap();
    table.clock().advance(Duration::from_micros(1));
}

/// Tiny slots run out of stamps, so their keys are inserted again anyway.
#[cfg(not(leasehold_tiny))]
#[test]
#[ignore = "slow: it needs its full size"]
fn a_full_table_keeps_its_recurring_keys() {
    // With 256 shards, a page has about two keys, so the age of its oldest one-off key is a noisy sample: about 11 in 1,000.
    for (limit, shards, bound) in [(300, 8, 10), (600, 256, 20), (2_000, 8, 10), (20_000, 8, 10)] {
        for builder in [builder(), builder().retention(TERM)] {
            let table = builder.shards(shards).max_capacity(limit as usize).build().unwrap();
            let again = reinsertions_per_mille(&table, limit, &|key| use_for_a_tick(&table, key));
            assert!(again < bound, "{again} in 1,000 at a limit of {limit}");
        }
    }
}

#[cfg(not(leasehold_tiny))]
#[test]
fn keys_that_no_longer_recur_make_room_for_those_that_do() {
    for limit in [300, 20_000] {
        let builder = builder().shards(8).retention(TERM).max_capacity(limit as usize);
        let table = builder.build().unwrap();
        for former in limit..2 * limit {
            (0..2).for_each(|_| use_for_a_tick(&table, former));
        }
        // Each of these is one-off until its next turn.
        let poll_all = || (0..limit / 2).for_each(|key| use_for_a_tick(&table, key));
        (0..10).for_each(|_| poll_all());
        let before = table.stats().evictions;
        poll_all();
        let evicted = table.stats().evictions - before;
        assert!(evicted < limit / 20, "{evicted} at a limit of {limit}");
    }
}

#[cfg(not(leasehold_tiny))]
#[test]
fn keys_that_return_in_a_cycle_outlast_new_keys_that_are_granted_twice() {
    const CYCLE: u64 = 10_000;
    let table = builder().shards(8).max_capacity(20_000).build().unwrap();
    let mut new_keys = CYCLE..;
    let mut run_cycle = || {
        for key in 0..CYCLE {
            use_for_a_tick(&table, key);
            if key % 2 == 0 {
                let new = new_keys.next().unwrap();
                (0..2).for_each(|_| use_for_a_tick(&table, new));
            }
        }
    };
    let insertions = || table.stats().evictions + table.resource_count() as u64;
    (0..10).for_each(|_| run_cycle());
    let before = insertions();
    run_cycle();
    let again = insertions() - before - CYCLE / 2;
    assert!(again < CYCLE * 4 / 10, "{again} of {CYCLE} keys are inserted again");
}

#[cfg(not(leasehold_tiny))]
#[test]
fn a_full_table_evicts_one_off_keys_first_if_their_leases_expire() {
    const LIMIT: u64 = 1_000;
    let table = builder().retention(TERM).max_capacity(LIMIT as usize).build().unwrap();
    let expire = |key| {
        let lease = table.try_acquire(&key, HolderId::new(1).unwrap(), Duration::from_micros(5));
        core::mem::forget(lease.unwrap());
        table.clock().advance(Duration::from_micros(20));
    };
    let again = reinsertions_per_mille(&table, LIMIT, &expire);
    assert!(again < 10, "{again} in 1,000");
    table.clock().advance(TERM);
    while table.sweep(usize::MAX).unwrap().more {}
    assert_eq!(table.stats().expirations, 20 * LIMIT);
}

#[test]
fn a_full_table_without_one_off_keys_evicts_recurring_ones_within_a_few_pages() {
    const CAPACITY: u64 = 200 * SLOTS as u64;
    let table =
        builder().shards(4).retention(TERM).max_capacity(CAPACITY as usize).build().unwrap();
    let use_twice = |key| (0..2).for_each(|_| table.release(hold(&table, key)).unwrap());
    (0..CAPACITY).for_each(use_twice);
    let steps = steps_of(|| use_twice(CAPACITY));
    assert!(table.stats().evictions > 0);
    assert!(steps <= 50, "{steps} steps");
}

#[test]
fn a_sweep_schedules_a_bounded_number_of_pages_and_still_visits_the_oldest_first() {
    const KEYS: u64 = 10_000;
    let table = builder().shards(4096).retention(TERM).build().unwrap();
    let mut ends = table.subscribe(KEYS as usize).unwrap();
    for key in 0..KEYS {
        hold(&table, key);
        table.clock().advance_ticks(1);
    }
    table.clock().advance(TERM + Duration::from_secs(1));
    loop {
        let swept = table.engine().sweep(1).unwrap();
        assert!(swept.more && swept.scheduled <= CHORES, "{swept:?}");
        if swept.expired > 0 {
            break;
        }
        assert!(table.engine().has_schedule_before(Some(0)), "a sweeper would sleep");
    }
    assert!(core::iter::from_fn(|| ends.try_recv()).any(|ended| ended.key == 0));
    while table.sweep(1).unwrap().more {}
    assert_eq!(table.stats().expirations, KEYS);
}

/// A user may sweep only once per period.
#[test]
fn a_manual_sweep_finds_an_overdue_lease_behind_any_number_of_new_pages() {
    let table = builder().shards(4096).retention(TERM).build().unwrap();
    hold(&table, 0);
    table.clock().advance(TERM + Duration::from_secs(1));
    for key in 1..10_000 {
        hold(&table, key);
    }
    assert_eq!(table.sweep(1).unwrap().expired, 1);
}

#[test]
fn tables_of_threads_that_run_one_after_another_have_different_seeds() {
    let seed = || std::thread::spawn(|| builder().build().unwrap().engine().hasher.seed).join();
    let seeds = std::collections::HashSet::<u64>::from_iter((0..8).map(|_| seed().unwrap()));
    assert_eq!(seeds.len(), 8);
}

#[test]
fn the_schedule_of_a_page_that_was_split_long_ago_costs_one_visit() {
    let table = builder().shards(1).build().unwrap();
    hold(&table, 0);
    assert_eq!(table.sweep(1).unwrap().scheduled, 1);
    for key in 1..200 * SLOTS as u64 {
        hold(&table, key);
    }
    table.clock().advance(TERM + Duration::from_secs(1));
    assert_eq!(steps_of(|| while table.sweep(1).unwrap().more {}), 0);
    assert_eq!(table.stats().expirations, 200 * SLOTS as u64);
}

#[test]
fn the_schedule_of_a_page_whose_split_is_unfinished_finishes_it() {
    let table = builder().small().build().unwrap();
    let engine = table.engine();
    let is_upper = |key: &u64| Hash::of(&engine.hasher, key).bits() >> 63 == 1;
    for key in (0..).filter(is_upper).take(SLOTS) {
        hold(&table, key);
    }
    assert_eq!(table.sweep(1).unwrap().scheduled, 1);
    let pinned = engine.pin();
    let page = engine.page(Hash::from_bits(0), &pinned);
    engine.shards[0].split_halfway(page, &engine.ctx(engine.clock.now(), &pinned));
    table.clock().advance(TERM + Duration::from_secs(1));
    while table.sweep(1).unwrap().more {}
    assert_eq!(table.stats().expirations, SLOTS as u64);
}

#[test]
fn a_sweep_fires_a_bounded_number_of_timers() {
    let table = builder().build().unwrap();
    let (fire, fired) = mpsc::channel();
    let waker = waker_fn(move || fire.send(()).unwrap());
    for _ in 0..=CHORES {
        table.engine().time.timers.set(table.clock().now(), waker.clone());
    }
    let sweep = || (table.engine().sweep(1).unwrap().more, fired.try_iter().count());
    assert_eq!([sweep(), sweep()], [(true, CHORES), (false, 1)]);
}

#[test]
fn a_sweep_checks_a_bounded_number_of_pages_of_a_closed_table() {
    let table = builder().shards(4 * CHORES).build().unwrap();
    let _ends = table.subscribe(1).unwrap();
    table.close();
    for is_last in [false, false, false, true] {
        let steps = steps_of(|| assert_eq!(table.engine().sweep(1).unwrap().more, !is_last));
        assert_eq!((steps, table.engine().events.is_over()), (CHORES, is_last));
    }
}
