//! The metrics of expired leases in a table that nothing sweeps.

use leasehold::clock::ManualClock;
use leasehold::table::{LeaseGuard, Lost};

use crate::support::table::*;

const LEASES: u64 = 3_000;

/// Grants leases that then expire, and one that does not.
fn expire_all_but_one<'t>(
    table: &'t Table,
    clock: &ManualClock,
) -> Vec<LeaseGuard<'t, u64, leasehold::table::DefaultHashBuilder, ManualClock>> {
    let term = |key| if key == LEASES { 2 * DAY } else { TERM };
    let leases = (0..=LEASES).map(|key| table.try_acquire(&key, holder(1), term(key)).unwrap());
    let leases = Vec::from_iter(leases);
    clock.advance(DAY);
    leases
}

fn held_and_expired(table: &Table) -> (u64, u64) {
    let stats = table.stats();
    (stats.held, stats.expirations)
}

#[test]
fn expired_leases_count_once_without_a_sweeper() {
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup);
    let mut leases = expire_all_but_one(&table, &clock);
    assert_eq!(held_and_expired(&table), (1, LEASES));

    // No key is evicted, so each late holder learns why its lease has ended.
    assert_eq!((table.stats().evictions, table.resource_count() as u64), (0, LEASES + 1));
    let survivor = leases.pop().unwrap();
    assert!(leases.iter().all(|lease| lease.check() == Err(Lost::Expired)));
    let _successor = table.try_acquire(&0, holder(2), TERM).unwrap();
    drop(leases);
    assert_eq!(held_and_expired(&table), (2, LEASES));
    assert!(survivor.check().is_ok());
}

#[test]
fn stats_leave_expired_leases_to_a_caller_that_sweeps() {
    for is_declared in [true, false] {
        let clock = ManualClock::new();
        let table = build(&clock, |it| if is_declared { it.sweep_by_hand() } else { it });
        if !is_declared {
            assert_eq!(table.sweep(usize::MAX).unwrap().expired, 0);
        }
        let _leases = expire_all_but_one(&table, &clock);
        assert_eq!(held_and_expired(&table), (LEASES + 1, 0));
        assert_eq!(table.sweep(usize::MAX).unwrap().expired, LEASES);
    }
}
