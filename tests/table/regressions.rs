//! What fuzzing found, each reduced to its core.

use std::time::Duration;

use leasehold::clock::{Clock, ManualClock};
use leasehold::table::{LeaseTable, Lost, RenewError, Revoke, Status, TryAcquireError};

use crate::support::table::{AnyHash, DAY, Setup, Table, holder, on_clock};

const TERM: Duration = Duration::from_secs(5);

fn builder(clock: &ManualClock) -> Setup<u64> {
    LeaseTable::builder().shards(1).clock(clock.clone())
}

/// Inserts until the one page of the table was replaced.
fn replace_the_page(table: &Table) {
    for key in 1000..1063 {
        drop(table.try_acquire(&key, holder(9), TERM).unwrap());
    }
}

/// A page takes new keys however long ago it was made: a word's tick has 42 bits, which are 50 days.
#[test]
fn a_page_takes_new_keys_after_two_months() {
    let clock = ManualClock::new();
    let table = builder(&clock).build().unwrap();
    drop(table.try_acquire(&1, holder(1), TERM).unwrap());
    clock.advance(60 * DAY);
    assert!(table.resource(&2).is_ok());
    assert!(table.try_acquire(&3, holder(1), TERM).is_ok());
}

/// A resource's time of last use lies far ahead when the clock stepped back by more than a word's
/// tick holds.
#[test]
fn a_page_is_replaced_after_a_step_back_of_two_months() {
    let clock = ManualClock::starting_at(60 * 24 * 3600 * 1_000_000);
    let table = builder(&clock).build().unwrap();
    drop(table.try_acquire(&1, holder(1), TERM).unwrap());
    clock.step_back(60 * DAY);
    replace_the_page(&table);
    assert!(table.try_acquire(&1, holder(2), TERM).is_ok());
}

/// Expired leases block no request, also when the table is full of them.
#[test]
fn a_full_table_takes_over_what_expired() {
    let clock = ManualClock::new();
    let table = builder(&clock).max_capacity(1).build().unwrap();
    std::mem::forget(table.try_acquire(&1, holder(1), TERM).unwrap());
    let full = table.try_acquire(&2, holder(2), TERM).unwrap_err();
    assert_eq!(full, TryAcquireError::Full { max_capacity: 1 });
    clock.advance(TERM);
    clock.advance_ticks(1);
    assert!(table.try_acquire(&2, holder(2), TERM).is_ok());
}

/// A revocation without a grace is one: it takes effect, and says so.
#[test]
fn a_revocation_with_no_grace_succeeds() {
    let clock = ManualClock::new();
    let table = builder(&clock).build().unwrap();
    for grace in [Duration::ZERO, Duration::from_nanos(999)] {
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let info = table.revoke(&1, Revoke::After(grace)).unwrap();
        assert_eq!((info.remaining, info.closing), (Duration::ZERO, true));
        assert_eq!(info.token, lease.token());
        assert_eq!(lease.renew(TERM), Err(RenewError::Lost(Lost::Expired)));
        clock.advance_ticks(1);
    }
}

/// A lease that was granted after the clock stepped back does not end early because its page is
/// replaced, in which there is a long lease from before.
#[test]
fn a_lease_survives_the_replacement_of_its_page_after_a_step_back() {
    let clock = ManualClock::new();
    let max_term = Duration::from_secs(60);
    let table = builder(&clock).max_term(max_term).build().unwrap();
    clock.advance(Duration::from_secs(100));
    let _long = table.try_acquire(&1, holder(1), max_term).unwrap();
    clock.step_back(Duration::from_secs(50));
    let lease = table.try_acquire(&2, holder(2), TERM).unwrap();
    assert_eq!(lease.remaining(), TERM);
    let before = clock.now();
    replace_the_page(&table);
    assert_eq!(clock.now(), before);
    assert_eq!(lease.status(), Status::Held { remaining: TERM });
}

/// A sweep replaces a page, and files just as many others as its budget allows: that there is nothing more to do before
/// the lease in the new page expires it may not say, as it has yet to file that.
#[test]
fn a_sweep_that_filed_what_it_may_has_more_to_do() {
    let (secs, millis) = (Duration::from_secs, Duration::from_millis);
    for pairs in 1..100 {
        let clock = ManualClock::new();
        // Two consecutive keys have the same hash, and so share a page.
        let builder = on_clock(clock.clone()).shards(1).hasher(AnyHash::new(|key| key / 2));
        let table = builder.retention(secs(1)).capacity(64 * 64).build().unwrap();
        drop(table.try_acquire(&0, holder(1), TERM).unwrap());
        while table.sweep(100).unwrap().more {}
        clock.advance(millis(1900));
        std::mem::forget(table.try_acquire(&1, holder(1), secs(1)).unwrap());
        for pair in 1..=pairs {
            drop(table.try_acquire(&(2 * pair), holder(1), TERM).unwrap());
        }
        clock.advance(millis(200));
        let swept = table.sweep(1).unwrap();
        assert_eq!(swept.replaced, 1, "the first key was idle for two retentions");
        let early = swept.next_in.is_some_and(|next| next <= millis(801));
        assert!(swept.more || early, "with {pairs} others: {swept:?}");
    }
}

/// A sweep comes to an end, however far the clock has jumped.
#[test]
fn a_sweep_ends_after_a_jump_of_thousands_of_years() {
    let clock = ManualClock::new();
    let table = builder(&clock).build().unwrap();
    std::mem::forget(table.try_acquire(&1, holder(1), TERM).unwrap());
    assert_eq!(table.sweep(100).unwrap().expired, 0);
    clock.advance(Duration::from_micros(1 << 59));
    assert!((0..10).any(|_| !table.sweep(100).unwrap().more), "it comes to an end");
    assert_eq!(table.stats().expirations, 1);
}
