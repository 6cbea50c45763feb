//! Fencing tokens, and operations with a wrong one, which do nothing.
//!
//! - 2: the tokens of a resource rise over releases, expirations, evictions, replaced pages and used up stamps.
//!   `stress.rs` checks it with threads.
//! - 3: an operation with a token that is not the current one returns an error and changes nothing.
//! - 10: two requests of one holder exclude each other. A holder that reacquires its lease has a new token, and its
//!   earlier handle is lost.
//! - 11: a stale handle on a slot that was used again, even for the same key, is rejected.

use crate::support::table::*;
use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::{DefaultHashBuilder, Grant, LeaseGuard, Lost, RenewError, Revoke};

/// Returns everything that a table shows about a resource.
fn look(table: &Table, key: u64) -> impl PartialEq + std::fmt::Debug + use<> {
    (table.inspect(&key), table.len(), table.resource_count(), table.stats().grants)
}

/// Checks that nothing which can be done with the grant of an ended lease has an effect.
#[track_caller]
fn assert_powerless(table: &Table, key: u64, old: Grant) {
    let before = look(table, key);
    assert!(matches!(table.renew(old, TERM_MAX), Err(RenewError::Lost(_))));
    assert!(table.release(old).is_err());
    assert!(table.check(old).is_err());
    assert!(leasehold::table::LeaseGuard::from_grant(table, old).is_err());
    assert!(OwnedLease::from_grant(table, old).is_err());
    assert_eq!(look(table, key), before);
}

/// Grants `key` to holder 1, which may have it already.
fn granted_again(table: &Table, key: u64) -> LeaseGuard<'_, u64, DefaultHashBuilder, ManualClock> {
    let free = table.try_acquire(&key, holder(1), TERM);
    free.or_else(|_| table.reacquire(&key, holder(1), TERM)).unwrap()
}

#[test]
fn inv_02_tokens_rise_over_every_way_a_lease_can_end() {
    let (table, clock) = table();
    let mut newest: Option<Token> = None;
    let mut old: Vec<Grant> = Vec::new();
    let mut rng = Rng::with_seed(2);
    for round in 1..repeats(2000) {
        let lease = granted_again(&table, 0);
        assert!(Some(lease.token()) > newest, "round {round}");
        newest = Some(lease.token());
        let grant = lease.into_grant();
        match rng.u64(..7) {
            0 => table.release(grant).unwrap(),
            1 => clock.advance(TERM + TICK),
            2 => drop(table.revoke(&0, Revoke::Now).unwrap()),
            3 => {
                table.revoke(&0, Revoke::After(SEC)).unwrap();
                clock.advance(SEC + TICK);
            }
            // Evicted, and inserted again.
            4 => {
                table.release(grant).unwrap();
                replace_pages(&table, &clock, 1000 * round);
            }
            5 => {
                churn(&table, 1000 * round, 4 * SLOTS);
                table.release(grant).unwrap();
            }
            // The next round takes the lease over.
            _ => {}
        }
        old.push(grant);
    }
    let lease = granted_again(&table, 0);
    for grant in old {
        assert!(grant.token() < lease.token());
        assert_powerless(&table, 0, grant);
    }
    assert_eq!(lease.remaining(), TERM);
}

/// The table has forgotten the resource with its earlier tokens, and the next token is still larger.
#[test]
fn inv_02_tokens_rise_over_eviction_and_re_creation() {
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| setup.shards(1).max_capacity(1));
    let mut newest = [None; 3];
    for round in 0..1000 {
        let key = round % 3;
        // There is room for one resource, so each acquisition forgets the one before.
        let lease = table.try_acquire(&key, holder(1), TERM).unwrap();
        let newest = &mut newest[key as usize];
        assert!(Some(lease.token()) > *newest);
        *newest = Some(lease.token());
        assert_eq!(table.resource_count(), 1);
    }
    assert_eq!(table.stats().evictions, 999);
}

/// A resource has more grants than its slot has stamps. It moves to another slot, and its users do not notice.
#[test]
fn inv_02_tokens_rise_when_the_stamps_are_used_up() {
    let (table, _clock) = table();
    let resource = table.resource(&7).unwrap();
    let mut newest = table.try_acquire(&7, holder(1), TERM).unwrap().into_grant();
    let kept = newest;
    // Only the first slot is used up by grants alone.
    for n in 0..STAMP_MAX + 3 * STAMP_MAX.min(100) {
        let by_key = n % 3 == 0;
        let lease = if by_key {
            table.try_acquire(&7, holder(1), TERM).or_else(|_| table.reacquire(&7, holder(1), TERM))
        } else {
            resource.try_acquire(holder(1), TERM).or_else(|_| resource.reacquire(holder(1), TERM))
        };
        let lease = lease.unwrap();
        assert!(lease.token() > newest.token());
        if n % (STAMP_MAX / 3) == 0 || n > STAMP_MAX {
            assert_powerless(&table, 7, newest);
            assert_powerless(&table, 7, kept);
        }
        newest = lease.into_grant();
        if n % 2 == 0 {
            table.release(newest).unwrap();
            if n > STAMP_MAX {
                _ = table.skip_stamps(&7, 100);
            }
        }
    }
    let incarnation = |grant: Grant| grant.token().get() >> STAMP_BITS;
    assert!(incarnation(newest) >= incarnation(kept) + 3, "it has moved three times");
    let _held = granted_again(&table, 7);
    assert_eq!(table.resource_count(), 1, "slots without stamps do not count");
}

/// Looks at each grant around the last stamp, for each way to go from one grant to the next.
#[test]
fn inv_02_the_last_stamp_is_a_lease_like_any() {
    for step in 0..4 {
        let (table, clock) = table();
        wear_out(&table, &0, 2);
        let mut before = table.try_acquire(&0, holder(1), TERM).unwrap().into_grant();
        for _ in 0..6 {
            match step {
                0 => table.release(before).unwrap(),
                1 => clock.advance(TERM + TICK),
                2 => drop(table.revoke(&0, Revoke::Now).unwrap()),
                _ => assert!(table.renew(before, 2 * TERM).is_ok()),
            }
            let next = granted_again(&table, 0).into_grant();
            assert!(next.token() > before.token());
            assert_powerless(&table, 0, before);
            assert_eq!(refusal(table.try_acquire(&0, holder(2), TERM)).token, next.token());
            assert_eq!(table.inspect(&0).unwrap().token, next.token());
            assert_eq!((table.resource_count(), table.len()), (1, 1));
            before = next;
        }
        let stats = table.stats();
        let ended = stats.releases + stats.expirations + stats.revocations + stats.takeovers;
        assert_eq!(stats.grants, ended + 1, "{stats:?}");
    }
}

#[test]
fn inv_03_a_wrong_token_changes_nothing() {
    let (table, clock) = table();
    let released = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
    table.release(released).unwrap();
    assert_eq!(table.check(released), Err(Lost::Released));
    assert_powerless(&table, 1, released);
    let revoked = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
    table.revoke(&1, Revoke::Now).unwrap();
    assert_eq!(table.check(revoked), Err(Lost::Revoked));
    assert_powerless(&table, 1, revoked);
    let expired = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
    clock.advance(TERM + TICK);
    let current = table.try_acquire(&1, holder(2), TERM).unwrap();
    for old in [released, revoked, expired] {
        let taken = Lost::GrantedAgain { holder: Some(holder(2)), token: Some(current.token()) };
        assert_eq!(table.check(old), Err(taken));
        assert_eq!(table.renew(old, TERM), Err(RenewError::Lost(taken)));
        assert_eq!(table.release(old), Err(taken));
        assert_powerless(&table, 1, old);
    }
    assert_eq!(current.remaining(), TERM);
    assert_eq!(current.release(), Ok(()));
}

#[test]
fn inv_03_every_refusal_of_a_stale_handle_is_counted() {
    let (table, _clock) = table();
    let lease = table.try_acquire_owned(&1, holder(1), TERM).unwrap();
    table.revoke(&1, Revoke::Now).unwrap();
    assert!(lease.renew(TERM).is_err());
    assert!(lease.check().is_err(), "a check is not counted");
    assert!(lease.release().is_err());
    assert_eq!(table.stats().stale, 2);
}

/// Two tasks of one holder never have the lease at once.
#[test]
fn inv_10_two_requests_of_one_holder_exclude_each_other() {
    let (table, clock) = table();
    let resource = table.resource(&1).unwrap();
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    for _ in 0..2 {
        for again in [table.try_acquire(&1, holder(1), TERM), resource.try_acquire(holder(1), TERM)]
        {
            let held = refusal(again);
            assert_eq!((held.holder, held.token), (Some(holder(1)), lease.token()));
        }
        // Also at the deadline, when the lease is over for its holder.
        assert_eq!(lease.check().is_ok(), !lease.remaining().is_zero());
        clock.advance(TERM);
    }
}

#[test]
fn inv_10_a_holder_that_reacquires_has_a_new_token() {
    let (table, clock) = table();
    let resource = table.resource(&1).unwrap();
    let first = table.try_acquire(&1, holder(1), TERM).unwrap();
    clock.advance(SEC);
    let second = resource.reacquire(holder(1), TERM).unwrap();
    assert!(second.token() > first.token());
    assert_eq!(second.remaining(), TERM);
    let taken = Lost::GrantedAgain { holder: Some(holder(1)), token: Some(second.token()) };
    assert_eq!(first.check(), Err(taken));
    assert_eq!(first.renew(TERM), Err(RenewError::Lost(taken)));
    // The earlier guard's drop leaves the later lease alone.
    drop(first);
    assert_eq!(second.check(), Ok(second.token()));
    assert_eq!(table.stats().takeovers, 1);
}

#[test]
fn inv_10_a_shorter_term_reacquired_is_the_new_lease() {
    let (table, _clock) = table();
    let long = table.try_acquire(&1, holder(1), HOUR).unwrap();
    let short = table.reacquire(&1, holder(1), SEC).unwrap();
    assert_eq!(table.inspect(&1).unwrap().remaining, SEC);
    assert!(long.check().is_err());
    assert!(short.check().is_ok());
}

#[test]
fn inv_11_a_stale_handle_on_a_reused_slot_is_rejected() {
    // One page, which is used over and over. Its slots come back with other keys, and with the same key.
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| setup.shards(1).max_capacity(2));
    let mut old = Vec::new();
    for round in 0..300 {
        let key = round % 3;
        let lease = table.try_acquire_owned(&key, holder(1), TERM).unwrap();
        let token = lease.token();
        for (key, stale) in &old {
            let stale: &OwnedLease<_, _, _> = stale;
            assert!(stale.check().is_err());
            assert!(stale.renew(TERM).is_err());
            assert_eq!(stale.remaining(), std::time::Duration::ZERO);
            assert!(stale.key().is_none_or(|known| known == *key));
        }
        if round % 7 == 0 {
            old.clear();
        }
        assert_eq!(lease.check(), Ok(token), "round {round}");
        table.release(grant_of(&table, key)).unwrap();
        old.push((key, lease));
    }
    assert!(table.stats().evictions > 100);
}

/// Acquires `key` again for its holder, and returns the new grant.
fn grant_of(table: &Table, key: u64) -> Grant {
    granted_again(table, key).into_grant()
}
