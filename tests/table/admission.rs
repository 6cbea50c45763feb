//! The default admission policy. Unless a test advances the clock, no key here is evicted for its age.

use std::ops::Range;

use leasehold::clock::ManualClock;
use leasehold::table::{Lost, Revoke};

use crate::support::table::*;

/// The number of slots to which a table grows before it evicts one-off keys.
const FREE: u64 = 64 * SLOTS;
/// Several times `FREE`, and enough for a meaningful sample.
const MANY: u64 = 10_000;

fn default_table(clock: &ManualClock) -> AnyTable {
    build_fixed(clock, |setup| setup.shards(2))
}

fn known(table: &AnyTable) -> u64 {
    table.resource_count() as u64
}

/// Acquires and releases each key, and returns how many of them had to be inserted.
fn insertions(table: &AnyTable, keys: Range<u64>) -> u64 {
    let total = || known(table) + table.stats().evictions;
    let before = total();
    churn(table, keys.start, keys.end - keys.start);
    total() - before
}

#[test]
fn one_off_keys_do_not_accumulate() {
    let table = default_table(&ManualClock::new());
    assert_eq!(insertions(&table, 0..MANY), MANY);
    assert!(known(&table) <= FREE, "{}", known(&table));
}

#[test]
fn keys_that_fit_the_initial_size_are_retained() {
    for (capacity, keys) in [(0, FREE / 3), (MANY, MANY / 2)] {
        let table = build_fixed(&ManualClock::new(), |it| it.shards(2).capacity(capacity as usize));
        churn(&table, 0, keys);
        assert_eq!(known(&table), keys);
    }
}

#[test]
fn an_explicit_retention_applies_to_every_key() {
    let table = build_fixed(&ManualClock::new(), |setup| setup.shards(2).retention(10 * SEC));
    churn(&table, 0, MANY);
    assert_eq!(known(&table), MANY);
}

#[test]
fn only_a_key_that_was_released_after_one_use_is_evicted_early() {
    let clock = ManualClock::new();
    let table = default_table(&clock);
    churn(&table, 1, 1);
    let grant = |key, term| table.try_acquire(&key, holder(1), term).unwrap().into_grant();
    let [once, reused, held, revoked] = [0, 1, 2, 3].map(|key| grant(key, TERM));
    let expired = grant(4, TICK);
    table.release(once).unwrap();
    table.release(reused).unwrap();
    table.revoke(&3, Revoke::Now).unwrap();
    clock.advance(SEC);
    assert_eq!(table.sweep(100).unwrap().expired, 1);

    churn(&table, 100, MANY);
    assert_eq!(table.check(once), Err(Lost::Gone));
    assert_eq!(table.check(reused), Err(Lost::Released));
    assert_eq!(table.check(revoked), Err(Lost::Revoked));
    assert_eq!(table.check(expired), Err(Lost::Expired));
    assert!(table.check(held).is_ok());
    assert!(grant(0, TERM).token() > once.token());
}

#[test]
fn a_large_cycle_is_admitted_and_later_one_off_keys_are_not() {
    let table = default_table(&ManualClock::new());
    let passes = [(); 4].map(|()| insertions(&table, 0..MANY));
    assert!(passes[2] < MANY / 4 && passes[3] == 0, "{passes:?}");
    churn(&table, MANY, 5 * MANY);
    assert!(known(&table) < 3 * MANY, "{}", known(&table));
    assert_eq!(insertions(&table, 0..MANY), 0);
}

#[test]
fn keys_that_return_after_the_retention_are_not_admitted() {
    let clock = ManualClock::new();
    let table = default_table(&clock);
    churn(&table, 0, MANY);
    clock.advance(20 * SEC);
    churn(&table, 0, MANY);
    assert!(known(&table) <= FREE, "{}", known(&table));
}

#[test]
fn occasional_repeats_do_not_admit_one_off_keys() {
    let table = default_table(&ManualClock::new());
    churn(&table, 0, MANY);
    for step in 0..MANY / 4 {
        churn(&table, MANY / 4 + step, 1);
        churn(&table, MANY + 9 * step, 9);
    }
    assert!(known(&table) <= FREE, "{}", known(&table));
}
