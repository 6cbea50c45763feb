//! Leases that outlive their pages, and pages that outlive their range of ticks.
//!
//! - 11: a handle is kept for years, and never fits a later lease.
//! - 24: a table that runs for years behaves as on its first day.

use crate::support::own_process;
use crate::support::table::*;
use leasehold::clock::ManualClock;
use leasehold::table::Lost;

#[test]
fn inv_24_a_lease_of_days_lives_through_decades_of_pages() {
    own_process!();
    let clock = ManualClock::new();
    let table: AnyTable = build_fixed(&clock, |setup| setup.shards(1));
    let term = 12 * DAY;
    let lease = table.try_acquire(&0, holder(1), term).unwrap();
    let mut grant = table.try_acquire(&1, holder(1), term).unwrap().into_grant();
    for round in 1..2600 {
        clock.advance(11 * DAY);
        assert_eq!(lease.remaining(), term - 11 * DAY);
        lease.renew(term).unwrap();
        table.renew(grant, term).unwrap();
        assert_eq!(lease.remaining(), term);
        assert!(refusal(table.try_acquire(&0, holder(2), term)).retry_after > term);
        if round % 3 == 0 {
            replace_pages(&table, &clock, 1000 * round);
            lease.renew(term).unwrap();
        }
        if round % 50 == 0 {
            table.release(grant).unwrap();
            let next = table.try_acquire(&1, holder(2), term).unwrap().into_grant();
            assert!(next.token() > grant.token());
            assert!(table.check(grant).is_err());
            grant = next;
        }
    }
    // Each of the 866 times, at least four pages used up a large part of their range.
    let pages = table.memory_bytes() as u64 / (64 + 32 * SLOTS);
    assert!(pages < 1500, "{pages} pages: pages are not used again after a whole range");
}

#[test]
fn inv_24_short_leases_are_exact_at_every_age_of_a_page() {
    own_process!();
    let (table, clock) = table::<u64>();
    // Just before, at and after the end of what a word can hold, and years later.
    let mut ages: Vec<u64> = (0..=16).map(|eighth| eighth << 39).collect();
    ages.extend((1 << 42) - 20_000_000..(1 << 42) - 19_999_990);
    ages.extend((1 << 42) - 10..(1 << 42) + 10);
    ages.extend([1 << 43, 1 << 45, 1 << 50]);
    for (n, &age) in ages.iter().enumerate() {
        let (fresh, other_clock) = crate::support::table::table::<u64>();
        for (table, clock) in [(&table, &clock), (&fresh, &other_clock)] {
            clock.advance_ticks(age);
            let known = table.try_acquire(&0, holder(1), TERM).unwrap();
            let new = table.try_acquire(&(1 + n as u64), holder(1), TERM).unwrap();
            for lease in [known, new] {
                assert_eq!(lease.remaining(), TERM, "{age} ticks old");
                clock.advance(TERM - TICK);
                lease.renew(TERM).unwrap();
                clock.advance(TERM - TICK);
                assert_eq!(lease.remaining(), TICK);
                lease.renew(TERM).unwrap();
                clock.step_back(2 * (TERM - TICK));
            }
        }
    }
}

/// An idle page whose base is older than a word can express takes a key that it does not know.
#[test]
fn inv_24_an_old_page_takes_a_new_key() {
    own_process!();
    for age in [50 * DAY, 51 * DAY, 60 * DAY, 365 * DAY, 10_000 * DAY] {
        let (table, clock) = table::<u64>();
        let old = table.try_acquire(&1, holder(1), TERM).unwrap();
        clock.advance(age);
        let new = table.try_acquire(&2, holder(1), TERM).unwrap();
        assert_eq!(new.remaining(), TERM);
        let resource = table.resource(&3).unwrap();
        assert_eq!(resource.try_acquire(holder(1), TERM).unwrap().remaining(), TERM);
        assert!(old.check().is_err());
    }
}

#[test]
fn inv_24_the_leases_of_an_old_page_stay_lost() {
    own_process!();
    let (table, clock) = table::<u64>();
    let lease = table.try_acquire(&1, holder(1), TERM_MAX).unwrap();
    let silent = table.try_acquire(&2, holder(1), TERM).unwrap();
    clock.advance(TERM_MAX);
    assert_eq!(lease.check(), Err(Lost::Expired));
    for _ in 0..10 {
        clock.advance(30 * DAY);
        replace_pages(&table, &clock, clock_number(&clock));
        assert!(matches!(lease.check(), Err(Lost::Expired | Lost::Gone)));
        assert!(matches!(silent.check(), Err(Lost::Expired | Lost::Gone)));
        assert_eq!(table.len(), 0);
    }
}

fn clock_number(clock: &ManualClock) -> u64 {
    1000 + elapsed(clock) / 1_000
}

/// Pages that were unused for a whole range of ticks begin it again. Then their words are equal to those of years ago,
/// and only the identity of the page shows that an old handle does not belong to the new lease.
#[test]
fn inv_11_a_handle_kept_for_years_fits_no_later_lease() {
    own_process!();
    let (table, clock) = table::<u64>();
    let mut kept = Vec::new();
    for round in 0..400 {
        clock.advance(60 * DAY);
        let lease = table.try_acquire_owned(&0, holder(1 + round), 12 * DAY).unwrap();
        for old in &kept {
            let old: &OwnedLease<_, _, _> = old;
            assert_ne!(old.check(), Ok(old.token()), "{lease:?}");
            assert!(old.renew(DAY).is_err(), "{lease:?}");
        }
        if round % 150 == 149 {
            // Their releases must not end a later lease.
            kept.clear();
        }
        assert_eq!(lease.remaining(), 12 * DAY);
        kept.push(lease);
        // Lets the pages that were replaced come back.
        (0..300).for_each(|_| assert!(table.inspect(&0).is_some()));
    }
}
