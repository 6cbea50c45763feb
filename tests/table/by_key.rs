//! Renewals by key and token.

use std::time::Duration;

use leasehold::Token;
use leasehold::table::{Lost, RenewError, Revoke};

use crate::support::table::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn only_set_term_shortens_a_lease_and_the_guard_and_the_sweeper_follow() {
    let (table, clock) = table::<u64>();
    let lease = table.try_acquire(&1, holder(1), 10 * SECOND).unwrap();
    table.renew_by_key(&1, lease.token(), 20 * SECOND).unwrap();
    table.renew_by_key(&1, lease.token(), SECOND).unwrap();
    assert_eq!((lease.remaining(), table.sweep(usize::MAX).unwrap().expired), (20 * SECOND, 0));
    for term in [30 * SECOND, SECOND, SECOND] {
        table.set_term(&1, lease.token(), term).unwrap();
        assert_eq!(lease.remaining(), term);
    }
    clock.advance(2 * SECOND);
    assert_eq!(table.sweep(usize::MAX).unwrap().expired, 1);
    assert_eq!(table.set_term(&1, lease.token(), SECOND), Err(Lost::Expired.into()));
    assert_eq!((table.stats().renewals, table.stats().stale), (5, 1));
}

#[test]
fn a_wrong_token_or_term_changes_nothing() {
    let (table, clock) = table::<u64>();
    let acquire = |key| table.try_acquire(&key, holder(1), 10 * SECOND).unwrap();
    let (old, other) = (acquire(1).token(), acquire(2));
    let lease = acquire(1);
    let [claim, next] = [old.get() - 1, lease.token().get() + 1].map(|it| Token::new(it).unwrap());
    for unknown in [claim, next, other.token(), Token::new(u64::MAX).unwrap()] {
        assert_eq!(table.set_term(&1, unknown, SECOND), Err(Lost::Gone.into()));
    }
    assert_eq!(table.set_term(&3, old, SECOND), Err(Lost::Gone.into()));
    let again = Lost::GrantedAgain { holder: Some(holder(1)), token: Some(lease.token()) };
    assert_eq!(table.set_term(&1, old, SECOND), Err(again.into()));
    assert_eq!(table.set_term(&1, lease.token(), Duration::ZERO), Err(RenewError::TermZero));
    assert_eq!(lease.remaining(), 10 * SECOND);

    table.revoke(&2, Revoke::After(SECOND)).unwrap();
    let closing = RenewError::Closing { remaining: SECOND };
    assert_eq!(table.renew_by_key(&2, other.token(), 5 * SECOND), Err(closing));
    // Once reported, an expiry stands even if the clock steps back.
    clock.advance(10 * SECOND);
    for _ in 0..2 {
        assert_eq!(table.renew_by_key(&1, lease.token(), SECOND), Err(Lost::Expired.into()));
        clock.step_back(5 * SECOND);
    }
}

#[test]
fn a_lease_is_renewed_by_key_beyond_the_range_of_its_page() {
    let (table, clock) = table::<u64>();
    let day = 24 * 3600 * SECOND;
    let token = table.try_acquire(&1, holder(1), 10 * day).unwrap().into_grant().token();
    for _ in 0..12 {
        clock.advance(9 * day);
        table.renew_by_key(&1, token, 10 * day).unwrap();
        assert_eq!(table.inspect(&1).unwrap().remaining, 10 * day);
    }
}
