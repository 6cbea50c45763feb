//! The memory of a table stays flat. Each test has its own process, because a thread's number affects that memory.
//!
//! - 42: with new keys all the time, memory reaches a plateau.
//! - 43: hour-long leases on one resource are granted and released.
//!
//! `LEASEHOLD_FULL=1` does both a hundred million times, for which a release build is meant.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::own_process;
use crate::support::table::*;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, EndCause};

/// The size of a page with `u64` keys, in bytes.
const PAGE: usize = 64 + 32 * SLOTS as usize;

fn scaled(short: u64, long: u64) -> u64 {
    // Tiny pages reach their plateau later.
    let by_build = if cfg!(leasehold_tiny) { 8 * short } else { short };
    if full() { long } else { by_build }
}

/// Acquires and releases `n` distinct keys while the clock moves on. Returns the memory after the first quarter and at
/// the end.
fn turn_over(table: &Table, clock: &ManualClock, n: u64, term: Duration) -> (usize, usize) {
    let mut early = 0;
    for key in 0..n {
        table.try_acquire(&key, holder(1), term).unwrap().release().unwrap();
        if key % 1000 == 0 {
            clock.advance(SEC);
        }
        if key == n / 4 {
            early = table.memory_bytes();
        }
    }
    (early, table.memory_bytes())
}

#[test]
fn inv_42_distinct_keys_reach_a_plateau() {
    own_process!();
    let (table, clock) = table::<u64>();
    let n = scaled(60_000, 100_000_000);
    let (early, late) = turn_over(&table, &clock, n, TERM);
    println!("{n} keys: {early} bytes, then {late}");
    // The keys of the last ten seconds are kept, which are 10 000, and never five times that, or twenty in tiny pages.
    assert!(late < if cfg!(leasehold_tiny) { 200_000 } else { 50_000 } * 32, "{late} bytes");
    // Tiny pages split unevenly and are never merged, so their plateau is reached later.
    let slack = if cfg!(leasehold_tiny) { early } else { early / 4 };
    assert!(late <= early + slack + 8 * PAGE, "{early} bytes, then {late}");
    assert!(table.stats().evictions > n - 20_000);
}

/// The same for a table with a limit for its keys, however fast the keys come.
#[test]
fn inv_42_a_bounded_table_needs_no_passing_of_time() {
    own_process!();
    let clock = ManualClock::new();
    let table = build_fixed(&clock, |setup| setup.shards(1).max_capacity(1000));
    let n = scaled(25_000, 10_000_000);
    let mut early = 0;
    for key in 0..n {
        table.try_acquire(&key, holder(1), TERM).unwrap().release().unwrap();
        if key == n / 4 {
            early = table.memory_bytes();
        }
    }
    let late = table.memory_bytes();
    println!("{n} keys: {early} bytes, then {late}");
    let slack = if cfg!(leasehold_tiny) { 2 * early + 300 * PAGE } else { early / 4 + 40 * PAGE };
    // The admission policy allocates its history once, at a time that depends on the table's layout.
    let history = 64 << 10;
    assert!(late <= early + slack + history, "{early} bytes, then {late}");
}

/// Checks the memory of a table with one page or a few, which `are_replaced` or not.
#[track_caller]
fn assert_flat(early: usize, late: usize, are_replaced: bool) {
    // A page is replaced when some of its slots are used up, after half a million grants. Tiny pages are used up after 36 grants, by an hour of their range,
    // and rest until the clock has gone on.
    let most = if cfg!(leasehold_tiny) {
        4_000 * PAGE
    } else if are_replaced {
        32 * PAGE
    } else {
        early + 4 * PAGE
    };
    assert!(late < most, "{early} bytes, then {late}");
}

#[test]
fn inv_43_long_leases_on_one_resource_stay_flat() {
    own_process!();
    let (table, clock) = table::<u64>();
    let resource = table.resource(&7).unwrap();
    let n = scaled(60_000, 100_000_000);
    let mut early = 0;
    for round in 0..n {
        let lease = if round % 2 == 0 {
            resource.try_acquire(holder(1), HOUR)
        } else {
            table.try_acquire(&7, holder(1), HOUR)
        };
        lease.unwrap().release().unwrap();
        if round % 100 == 0 {
            clock.advance_ticks(1);
            // A hundred pages are used up, as by fifty million grants.
            _ = full() || table.skip_stamps(&7, 50);
        }
        if round == n / 4 {
            early = table.memory_bytes();
        }
    }
    let late = table.memory_bytes();
    println!("{n} grants: {early} bytes, then {late}");
    assert_flat(early, late, true);
    // Held, because the last round may have used up its slot, which then does not count.
    let _held = resource.try_acquire(holder(1), HOUR).unwrap();
    assert_eq!(table.resource_count(), 1);
}

/// The same by key, in a table that is swept and reports ends.
#[test]
fn inv_43_long_leases_of_a_swept_table_stay_flat() {
    own_process!();
    let clock = ManualClock::new();
    let expirations = Causes::of(EndCause::Expired);
    let table = build_fixed(&clock, |setup| setup.shards(1).sweep_by_hand().events(expirations));
    let n = scaled(40_000, 100_000_000);
    let mut early = 0;
    for round in 0..n {
        drop(table.try_acquire(&(round % 3), holder(1), HOUR).unwrap());
        if round == n / 4 {
            early = table.memory_bytes();
        }
        if round % 1000 == 0 && round > n / 2 {
            assert!(table.sweep(10).unwrap().pages <= 2);
        }
    }
    let late = table.memory_bytes();
    println!("{n} grants: {early} bytes, then {late}");
    assert_flat(early, late, full());
}

#[test]
fn a_table_that_shrank_uses_its_pages_again() {
    own_process!();
    let (table, clock) = table::<u64>();
    let mut largest = 0;
    for round in 0..10 {
        for key in 0..4_000 {
            let key = round * 1_000_000 + key;
            std::mem::forget(table.try_acquire(&key, holder(1), TERM).unwrap());
        }
        if round == 1 {
            largest = table.memory_bytes();
        }
        clock.advance(60 * SEC);
        assert_eq!(table.len(), 0);
    }
    let last = table.memory_bytes();
    println!("{largest} bytes, then {last}");
    // The keys of each round split the pages elsewhere, so the plateau is up to twice the second round, and is reached
    // after a hundred rounds. Ten rounds whose pages did not come back would need ten times as much.
    assert!(last <= 3 * largest, "{largest} bytes, then {last}");
}

/// The sweep replaces the page, because its resources have been idle for long. The memory of the old page is used for
/// the next one.
#[test]
fn a_small_table_needs_memory_for_one_page_more() {
    own_process!();
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| setup.small());
    let new = table.memory_bytes();
    for round in 0..100 {
        drop(table.try_acquire(&round, holder(1), TERM).unwrap());
        clock.advance(60 * SEC);
        while table.sweep(100).unwrap().more {}
        assert_eq!(table.resource_count(), 0);
    }
    let used = table.memory_bytes();
    // A thread of the test that ran before may hold back a page or two.
    assert!(used <= new + 4 * PAGE, "{new} bytes, then {used}");
}

/// A key panics each time that its page is being replaced. The pages that were taken for that are used again.
#[test]
fn replacements_that_panic_give_their_pages_back() {
    own_process!();
    let census = Census::new();
    let table: Table<Odd> = build(&ManualClock::new(), |setup| setup.small());
    let hold =
        |id| table.try_acquire(&Odd::new(id, &census), holder(1), HOUR).map(std::mem::forget);
    (0..SLOTS).for_each(|id| hold(id).unwrap());
    census.plan(|op, id| {
        if op == Op::Clone && id < SLOTS {
            planned_panic();
        }
    });
    let mut early = 0;
    for round in 0..2000 {
        assert!(catch_unwind(AssertUnwindSafe(|| hold(SLOTS))).is_err());
        if round == 500 {
            early = table.memory_bytes();
        }
    }
    let late = table.memory_bytes();
    assert!(late < 2 * early, "{early} bytes, then {late}");
}
