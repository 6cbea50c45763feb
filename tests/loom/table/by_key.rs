//! A release by key, whose token may come from `inspect` before the winner has stored its id (invariant P8).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::Lost;

use super::waiters::{Waiter, held, patient, try_acquire};
use crate::stalls::{Stall, at_each_load};
use crate::support::{TERM, Table, explore, holder};

/// Who waits for the lease when it is released.
#[derive(Clone, Copy, PartialEq)]
enum Waiters {
    None,
    /// One has left, and the waited bit has stayed.
    Left,
    One,
}

/// Stalls a grant, while a janitor releases whatever lease it finds, and then takes the key. Returns whether that
/// release came before the winner had stored its id.
fn release_during_a_grant(waiters: Waiters, stall: Stall) -> bool {
    let table = patient(&ManualClock::new());
    // Known, but never granted, so that the slot has stamps for both leases.
    drop(table.resource(&1).unwrap());
    let other = table.clone();
    let janitor = stall.spawn(move || {
        let seen = other.inspect(&1)?;
        let waiter = (waiters != Waiters::None).then(|| Waiter::queued(&other, 2));
        let waiter = waiter.filter(|_| waiters == Waiters::One);
        assert_eq!(other.release_by_key(&1, seen.token), Ok(()));
        let next = match waiter {
            Some(mut waiter) => waiter.granted(),
            None => try_acquire(&other, 2).unwrap(),
        };
        Some((seen, next))
    });
    let first = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
    let Some((seen, next)) = janitor.join() else { return false };
    assert_eq!(table.inspect(&1).unwrap().holder, Some(holder(2)), "no late store replaces it");
    assert!(table.check(first).is_err() && next.token() > first.token());
    assert_eq!(table.stats().releases, 1);
    seen.holder.is_none()
}

fn against_a_stalled_grant(waiters: Waiters) {
    let has_overtaken = &*Box::leak(Box::new(AtomicBool::new(false)));
    at_each_load(move |stall| {
        has_overtaken.fetch_or(release_during_a_grant(waiters, stall), Relaxed);
    });
    assert!(has_overtaken.load(Relaxed), "a release came before the holder's id");
}

#[test]
fn release_before_the_holder_is_stored() {
    against_a_stalled_grant(Waiters::None);
}

#[test]
fn release_of_a_waited_word_before_the_holder_is_stored() {
    against_a_stalled_grant(Waiters::Left);
}

#[test]
fn hand_over_before_the_holder_is_stored() {
    against_a_stalled_grant(Waiters::One);
}

/// Exactly one of two releases ends the lease, and the late one leaves the next lease alone.
#[test]
fn release_by_key_against_the_holder_and_its_next_lease() {
    explore(2, &["by key", "by the holder"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let token = lease.token();
        let [janitor, owner] = [(); 2].map(|()| table.clone());
        let (by_key, (by_holder, next)) = outcomes.race_two(
            move || janitor.release_by_key(&1, token),
            move || (lease.release(), held(&owner)),
        );
        assert_eq!(by_holder, if by_key.is_ok() { Err(Lost::Released) } else { Ok(()) });
        assert!(next.check().is_ok());
        outcomes.reach(if by_key.is_ok() { "by key" } else { "by the holder" });
    });
}

/// A renewal or a page replacement fails the CAS of the release, which then tries again.
#[test]
fn release_by_key_against_a_changed_word() {
    let changes: [fn(&Table, Token); 2] = [
        |table, token| _ = table.renew_by_key(&1, token, 2 * TERM),
        |table, _| table.evict_beside(&1),
    ];
    for change in changes {
        at_each_load(move |stall| {
            let table = patient(&ManualClock::new());
            let token = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant().token();
            let other = table.clone();
            let rival = stall.spawn(move || change(&other, token));
            let released = table.release_by_key(&1, token);
            rival.join();
            assert_eq!((released, table.inspect(&1)), (Ok(()), None));
        });
    }
}
