//! Leases with waiters, in slots that cannot be granted again. When such a lease ends, its waiters move to another
//! slot. Until then they are orphans.

use std::sync::{Arc, Mutex};

use leasehold::clock::ManualClock;
use leasehold::table::{Revoke, TryAcquireError};
use loom::thread;

use super::waiters::{
    Waiter, assert_free, block_on, held_last, pass_term, patient, sweep, try_acquire,
};
use crate::owned::Owning;
use crate::support::{Racer, TERM, assert_full, explore, holder};

/// A third holder requests the resource while the waiters have no slot. It does not come before them, and may be the
/// one that finds them another slot.
#[test]
fn third_against_an_orphan() {
    explore(2, &["before", "after"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let old = lease.token();
        let mut waiter = Waiter::queued(&table, 2);
        let thread = thread::spawn(move || lease.release().unwrap());
        let third = try_acquire(&table, 3).map(drop).expect_err("it does not come first");
        thread.join().unwrap();
        outcomes.reach(if third.token == old { "before" } else { "after" });
        let new = waiter.granted();
        assert!(new.token() > old, "tokens rise over the end of a slot");
        new.release().unwrap();
        assert_free(&table);
    });
}

/// The same, but the buried slot is left behind, so that the third holder's key looks new.
#[test]
fn new_key_against_an_orphan() {
    explore(1, &["before", "after"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let old = lease.token();
        let mut waiter = Waiter::queued(&table, 2);
        let other = table.clone();
        let ask = move || {
            other.evict_beside(&1);
            try_acquire(&other, 3).map(drop).expect_err("it does not come first")
        };
        let ((), third) = outcomes.race_two(move || lease.release().unwrap(), ask);
        outcomes.reach(if third.token == old { "before" } else { "after" });
        waiter.granted().release().unwrap();
    });
}

/// A second request joins the queue meanwhile, behind the first one.
#[test]
fn waiter_against_an_orphan() {
    explore(2, &["before", "after"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let mut first = Waiter::queued(&table, 2);
        let mut second = Waiter::new(&table, 3);
        let thread = thread::spawn(move || lease.release().unwrap());
        assert!(second.ask().is_none(), "it does not come first");
        // The lease was not handed over yet, or it was handed to the first waiter.
        let before = table.inspect(&1).is_none_or(|info| info.holder == Some(holder(1)));
        thread.join().unwrap();
        outcomes.reach(if before { "before" } else { "after" });
        assert!(second.look().is_none());
        first.granted().release().unwrap();
        second.granted().release().unwrap();
        assert_free(&table);
    });
}

/// Two waiters keep their order, whichever thread finds them another slot.
#[test]
fn third_against_an_orphan_of_two() {
    explore(2, &["before", "after"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let old = lease.token();
        let [mut first, mut second] = [2, 3].map(|who| Waiter::queued(&table, who));
        let thread = thread::spawn(move || lease.release().unwrap());
        let third = try_acquire(&table, 4).map(drop).expect_err("it does not come first");
        thread.join().unwrap();
        outcomes.reach(if third.token == old { "before" } else { "after" });
        let new = first.granted();
        assert!(second.look().is_none(), "only one holder at a time");
        new.release().unwrap();
        second.granted().release().unwrap();
        assert_free(&table);
    });
}

/// Two threads try to end the lease. One of them does, and there is one hand-over.
#[test]
fn two_ends_before_an_orphan() {
    explore(2, &["released", "revoked"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let mut waiter = Waiter::queued(&table, 2);
        let thread = thread::spawn(move || lease.release());
        let revoked = table.revoke(&1, Revoke::Now);
        let released = thread.join().unwrap();
        assert_eq!(table.stats().hand_overs, 1);
        match (released, revoked) {
            (Ok(()), Err(_)) => {
                outcomes.reach("released");
                waiter.granted().release().unwrap();
            }
            (Err(_), Ok(_)) => {
                outcomes.reach("revoked");
                waiter.granted().release().unwrap();
            }
            // The revocation ended the lease that had been handed over.
            (Ok(()), Ok(info)) => {
                assert_ne!(info.holder, Some(holder(1)));
                outcomes.reach("released");
                drop(waiter);
            }
            (Err(_), Err(_)) => panic!("neither ended it"),
        }
        assert_free(&table);
    });
}

/// A sweep hands an expired lease over, while a third holder requests it.
#[test]
fn expiration_before_an_orphan() {
    explore(2, &["swept", "asked for"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let _lease = held_last(&table);
        assert_eq!(sweep(&table), 0);
        let mut waiter = Waiter::queued(&table, 2);
        pass_term(&clock);
        let other = table.clone();
        let thread = thread::spawn(move || sweep(&other));
        assert!(try_acquire(&table, 3).is_err(), "it does not come first");
        let swept = thread.join().unwrap();
        outcomes.reach(if swept == 1 { "swept" } else { "asked for" });
        assert_eq!(table.stats().expirations, 1);
        waiter.granted().release().unwrap();
        assert_free(&table);
    });
}

/// The waiter leaves while it has no slot. Then no other slot must be kept for it.
#[test]
fn leaving_against_an_orphan() {
    explore(2, &["left first", "handed over"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let waiter = Waiter::queued(&table, 2);
        let thread = thread::spawn(move || drop(waiter));
        lease.release().unwrap();
        thread.join().unwrap();
        let handed = table.stats().hand_overs == 1;
        outcomes.reach(if handed { "handed over" } else { "left first" });
        assert_free(&table);
    });
}

/// The same with a third holder, which may find a slot that was made for the waiter that has left.
#[test]
fn leaving_and_a_third_against_an_orphan() {
    explore(1, &["granted", "refused"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let waiter = Waiter::queued(&table, 2);
        let other = table.clone();
        let leaving = thread::spawn(move || drop(waiter));
        let third =
            thread::spawn(move || try_acquire(&other, 3).map(|lease| lease.release().unwrap()));
        lease.release().unwrap();
        leaving.join().unwrap();
        let third = third.join().unwrap();
        outcomes.reach(if third.is_ok() { "granted" } else { "refused" });
        assert_free(&table);
    });
}

#[test]
fn close_against_an_orphan() {
    explore(2, &["closed first", "handed over"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let mut waiter = Waiter::queued(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || other.close());
        lease.release().unwrap();
        thread.join().unwrap();
        let done = waiter.look().expect("the request has a result");
        outcomes.reach(if done.is_ok() { "handed over" } else { "closed first" });
        match done {
            Ok(lease) => lease.release().unwrap(),
            Err(error) => assert_eq!(error, TryAcquireError::Closed),
        }
        assert!(table.inspect(&1).is_none() && table.waiting().is_empty());
    });
}

/// Another key is inserted while the waiters have no slot. It may look as if the waiters were for this key.
#[test]
fn other_key_against_an_orphan() {
    explore(2, &["granted"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let mut waiter = Waiter::queued(&table, 2);
        let thread = thread::spawn(move || lease.release().unwrap());
        let two = table.try_acquire(&2, holder(3), TERM).expect("it is free");
        thread.join().unwrap();
        assert_eq!(table.waiters(&2).len(), 0);
        two.release().unwrap();
        waiter.granted().release().unwrap();
        assert_free(&table);
        outcomes.reach("granted");
    });
}

/// A new key finds a slot only at the second attempt. By then a request may wait for a slot, and is granted first.
#[test]
fn reused_claim_against_an_orphan() {
    explore(2, &["first", "refused"], |outcomes| {
        let table = patient(&ManualClock::new());
        let (mine, other) = (table.clone(), table.clone());
        let waiter = Arc::new(Mutex::new(None));
        let theirs = waiter.clone();
        let cycles = move || {
            let Ok(lease) = other.try_acquire_owned(&1, holder(1), TERM) else { return false };
            lease.release().unwrap();
            let Ok(lease) = try_acquire(&other, 1) else { return false };
            *theirs.lock().unwrap() = Some(Waiter::queued(&other, 2));
            lease.release().unwrap();
            true
        };
        let lease = Arc::new(Mutex::new(None));
        let got = lease.clone();
        let once = move || {
            *got.lock().unwrap() = Some(try_acquire(&mine, 3));
            false
        };
        let [_, whole] = outcomes.race([Box::new(once) as Racer<bool>, Box::new(cycles)]);
        let mine = lease.lock().unwrap().take().expect("it has asked");
        let waiter = waiter.lock().unwrap().take();
        outcomes.reach(if mine.is_ok() { "first" } else { "refused" });
        match (mine, waiter) {
            (Ok(mine), None) => assert!(!whole && mine.check().is_ok()),
            (Ok(_), Some(_)) => panic!("it came before a waiter"),
            (Err(_), Some(mut waiter)) => waiter.granted().release().unwrap(),
            (Err(_), None) => {}
        }
    });
}

/// Threads that wait for slots which are used up at each hand-over.
#[test]
fn blocked_threads_over_the_ends_of_slots() {
    explore(1, &["0 wait", "1 waits", "2 wait"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held_last(&table);
        let wait = |who| {
            let table = table.clone();
            let wait =
                move || block_on(table.queued(&1, holder(who), TERM)).unwrap().release().unwrap();
            Box::new(wait) as Racer<()>
        };
        outcomes.race([wait(2), wait(3), Box::new(move || lease.release().unwrap())]);
        outcomes.reach(match table.stats().hand_overs {
            0 => "0 wait",
            1 => "1 waits",
            _ => "2 wait",
        });
        assert_free(&table);
    });
}

/// The page is replaced while the waiters for a key in it have no slot.
#[test]
fn replacement_against_an_orphan() {
    explore(1, &["handed over"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        table.try_acquire(&2, holder(9), TERM).unwrap().release().unwrap();
        let lease = held_last(&table);
        assert_full(&table, [1, 2]);
        let mut waiter = Waiter::queued(&table, 2);
        clock.advance_ticks(8);
        let other = table.clone();
        // There is room neither for another slot of 1 nor for 3.
        let thread = thread::spawn(move || {
            other.try_acquire(&3, holder(3), TERM).unwrap().into_grant();
        });
        lease.release().unwrap();
        thread.join().unwrap();
        waiter.granted().release().unwrap();
        assert_free(&table);
        outcomes.reach("handed over");
    });
}
