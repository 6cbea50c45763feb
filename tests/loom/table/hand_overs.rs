//! Hand-overs, while waiters leave, the table is closed, wakers change, or pages are replaced.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::TryAcquireError;
use loom::thread;

use super::waiters::{Waiter, assert_free, held, pass_term, patient, patient_for, sweep};
use crate::owned::Owning;
use crate::support::{TERM, Table, assert_full, explore, holder, touch};

/// A waiter that leaves has either left the queue in time, or passes on the lease that it was handed.
#[test]
fn leaving_against_hand_over() {
    explore(3, &["left first", "handed over"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let waiter = Waiter::queued(&table, 2);
        let thread = thread::spawn(move || drop(waiter));
        lease.release().unwrap();
        thread.join().unwrap();
        let handed = table.stats().hand_overs == 1;
        outcomes.reach(if handed { "handed over" } else { "left first" });
        assert_free(&table);
    });
}

/// The same with another waiter behind it, which gets the lease in either case.
#[test]
fn leaving_against_hand_over_to_the_next() {
    explore(2, &["1 hand-over", "2 hand-overs"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let waiter = Waiter::queued(&table, 2);
        let mut next = Waiter::queued(&table, 3);
        let thread = thread::spawn(move || drop(waiter));
        lease.release().unwrap();
        thread.join().unwrap();
        outcomes.reach(match table.stats().hand_overs {
            1 => "1 hand-over",
            2 => "2 hand-overs",
            other => panic!("{other} hand-overs"),
        });
        next.granted().release().unwrap();
        assert_free(&table);
    });
}

/// Two waiters leave, and one of them may be handed the lease meanwhile. The waiter behind them gets it.
#[test]
fn two_that_leave_against_hand_over() {
    explore(2, &["1 hand-over", "2 hand-overs", "3 hand-overs"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let [first, second] = [2, 3].map(|who| Waiter::queued(&table, who));
        let mut last = Waiter::queued(&table, 4);
        let threads = [first, second].map(|waiter| thread::spawn(move || drop(waiter)));
        lease.release().unwrap();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let hand_overs = table.stats().hand_overs;
        outcomes.reach(format!("{hand_overs} hand-over{}", if hand_overs == 1 { "" } else { "s" }));
        last.granted().release().unwrap();
        assert_free(&table);
    });
}

/// The table is closed while a lease is handed over. The waiter gets the lease or the error.
#[test]
fn close_against_hand_over() {
    explore(3, &["closed first", "handed over"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let mut waiter = Waiter::queued(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || other.close());
        lease.release().unwrap();
        thread.join().unwrap();
        match waiter.look().expect("the request has a result") {
            Ok(lease) => {
                outcomes.reach("handed over");
                assert_eq!(table.inspect(&1).unwrap().token, lease.token());
                lease.release().unwrap();
            }
            Err(error) => {
                outcomes.reach("closed first");
                assert_eq!(error, TryAcquireError::Closed);
            }
        }
        assert!(table.inspect(&1).is_none() && table.waiting().is_empty());
    });
}

/// A task is polled with another waker. The new waker is woken, or the poll finds the lease.
#[test]
fn other_waker_against_hand_over() {
    explore(3, &["found", "woken"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let mut waiter = Waiter::queued(&table, 2);
        let thread = thread::spawn(move || lease.release().unwrap());
        let found = waiter.ask();
        thread.join().unwrap();
        outcomes.reach(if found.is_some() { "found" } else { "woken" });
        found.unwrap_or_else(|| waiter.granted()).release().unwrap();
        assert_free(&table);
    });
}

/// A waiter does not see in time that it was handed the lease. The lease goes to the next waiter, and the first one
/// queues again behind it.
#[test]
fn waiter_that_is_late() {
    explore(2, &["in time", "late"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let lease = held(&table);
        let mut waiter = Waiter::queued(&table, 2);
        let mut next = Waiter::queued(&table, 3);
        lease.release().unwrap();
        assert_eq!(sweep(&table), 0);
        let other = table.clone();
        let thread = thread::spawn(move || {
            pass_term(&clock);
            sweep(&other)
        });
        let seen = waiter.ask();
        thread.join().unwrap();
        let late = seen.is_none();
        outcomes.reach(if late { "late" } else { "in time" });
        assert!(seen.is_none_or(|lease| lease.check().is_err()), "it is over by now");
        let new = next.granted();
        assert_eq!(table.inspect(&1).unwrap().token, new.token(), "only one holder at a time");
        new.release().unwrap();
        if late {
            waiter.granted().release().unwrap();
        }
        assert_free(&table);
    });
}

/// Returns a table with one full page: 1 is held, and 2 was used and is free.
fn full(retention: Duration) -> (Table, super::waiters::Owned) {
    let clock = ManualClock::new();
    let table = patient_for(retention, &clock);
    let lease = held(&table);
    table.try_acquire(&2, holder(9), TERM).unwrap().release().unwrap();
    assert_full(&table, [1, 2]);
    clock.advance_ticks(8);
    (table, lease)
}

/// The page is replaced or split while a request marks the lease as waited for. The mark is not lost.
fn against_replacement(retention: Duration) {
    explore(2, &["waits"], move |outcomes| {
        let (table, lease) = full(retention);
        let mut waiter = Waiter::new(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || {
            other.try_acquire(&3, holder(3), TERM).unwrap().into_grant();
        });
        assert!(waiter.ask().is_none(), "it is held");
        thread.join().unwrap();
        assert!(waiter.look().is_none());
        assert_eq!(table.waiters(&1).len(), 1);
        lease.release().unwrap();
        waiter.granted().release().unwrap();
        assert_free(&table);
        outcomes.reach("waits");
    });
}

#[test]
fn first_waiter_against_replacement() {
    against_replacement(Duration::ZERO);
}

#[test]
fn first_waiter_against_split() {
    against_replacement(TERM * 1000);
}

/// The same while the lease is handed over.
fn hand_over_and_replacement(retention: Duration) {
    explore(2, &["handed over"], move |outcomes| {
        let (table, lease) = full(retention);
        let mut waiter = Waiter::queued(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || {
            other.try_acquire(&3, holder(3), TERM).unwrap().into_grant();
        });
        lease.release().unwrap();
        thread.join().unwrap();
        let new = waiter.granted();
        let holder_of = table.inspect(&1).unwrap();
        assert_eq!((holder_of.token, holder_of.holder), (new.token(), Some(holder(2))));
        new.release().unwrap();
        assert_free(&table);
        outcomes.reach("handed over");
    });
}

#[test]
fn hand_over_against_replacement() {
    hand_over_and_replacement(Duration::ZERO);
}

#[test]
fn hand_over_against_split() {
    hand_over_and_replacement(TERM * 1000);
}

/// A sweep hands an expired lease over, while another key needs room and would evict the resource.
#[test]
fn expiration_against_replacement() {
    explore(2, &["swept"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient_for(Duration::ZERO, &clock);
        let _lease = held(&table);
        table.try_acquire(&2, holder(9), TERM).unwrap().release().unwrap();
        let mut waiter = Waiter::queued(&table, 2);
        pass_term(&clock);
        clock.advance_ticks(8);
        let other = table.clone();
        let thread = thread::spawn(move || sweep(&other));
        table.try_acquire(&3, holder(3), TERM).unwrap().into_grant();
        let swept = thread.join().unwrap();
        assert_eq!(
            (swept, table.stats().expirations),
            (1, 1),
            "it ends once, and is not left behind"
        );
        outcomes.reach("swept");
        waiter.granted().release().unwrap();
        assert_free(&table);
    });
}

/// The page of the lease was used before. It may be the draft of another thread by the time that it is replaced.
#[test]
fn first_waiter_against_reuse() {
    explore(1, &["waits"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient_for(Duration::ZERO, &clock);
        let lease = table.try_acquire_owned(&1, holder(1), TERM * 100).unwrap();
        touch(&table, 2);
        clock.advance_ticks(8);
        // Replaces the page with both keys. The old one can be used again.
        touch(&table, 3);
        clock.advance_ticks(8);
        let other = table.clone();
        let thread = thread::spawn(move || touch(&other, 4));
        let mut waiter = Waiter::queued(&table, 2);
        thread.join().unwrap();
        assert_eq!(table.waiters(&1).len(), 1, "under the identity of its slot");
        lease.release().unwrap();
        waiter.granted().release().unwrap();
        assert_free(&table);
        outcomes.reach("waits");
    });
}
