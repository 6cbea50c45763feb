//! The end of a table, which is closed or dropped.

use std::cell::RefCell;

use leasehold::AcquireError;
use leasehold::table::{LeaseTable, Lost, Revoke, Sweeper, TryAcquireError};

use super::reports::Hooked;
use super::*;
use crate::support::ends::sweep_all;
use crate::support::owned::QueuedOwned;

type Real = LeaseTable<u64>;

#[test]
fn inv_40_closing_ends_all_requests() {
    watched(|| {
        let (table, _clock) = by_hand();
        let leases = [1, 2].map(|key| table.try_acquire(&key, holder(1), TERM).unwrap());
        let counts: Vec<_> = (0..4).map(|_| Count::new()).collect();
        let mut one = table.queued(&1, holder(2), TERM);
        let mut owned = table.queued_owned(&1, holder(3), TERM);
        let me = super::leases(&table).holder("ann", TERM);
        let mut all = me.acquire_all([1, 2, 3]);
        let mut never = table.queued(&1, holder(5), TERM);
        let mut granted_before = table.queued(&3, holder(6), TERM);
        let third = table.try_acquire(&3, holder(1), TERM).unwrap();
        assert!(poll_by(&mut one, &counts[0].1).is_pending());
        assert!(poll_by(&mut owned, &counts[1].1).is_pending());
        assert!(poll_by(&mut granted_before, &counts[3].1).is_pending());
        assert!(poll_by(&mut all, &counts[2].1).is_pending());
        third.release().unwrap();
        std::thread::scope(|scope| {
            let threads = [
                scope.spawn(|| me.acquire(1).wait().map(drop)),
                scope.spawn(|| me.acquire(2).timeout(LONG * 10).wait().map(drop)),
                scope.spawn(|| me.acquire_all([1, 2]).wait().map(drop)),
            ];
            wait_for("threads", || {
                table.waiting().iter().map(|it| it.waiters.len()).sum::<usize>() == 6
            });
            assert!(!table.is_closed());
            table.close();
            assert!(table.is_closed());
            for thread in threads {
                assert_eq!(thread.join().unwrap(), Err(AcquireError::Closed));
            }
        });
        assert!(counts.iter().all(|(count, _)| count.get() == 1));
        assert!(table.waiting().is_empty() && table.waiters(&1).is_empty());
        // A lease that was granted before is still returned. New ones are not granted.
        assert_eq!(granted(&mut granted_before).release(), Ok(()));
        assert_eq!(poll(&mut one).map_ok(drop), Poll::Ready(Err(TryAcquireError::Closed)));
        assert_eq!(poll(&mut owned).map_ok(drop), Poll::Ready(Err(TryAcquireError::Closed)));
        assert!(matches!(poll(&mut all), Poll::Ready(Err(AcquireError::Closed))));
        assert_eq!(poll(&mut never).map_ok(drop), Poll::Ready(Err(TryAcquireError::Closed)));
        nothing_is_granted(&table);
        // Leases that are held go on.
        let [first, second] = leases;
        first.renew(2 * TERM).unwrap();
        assert_eq!(first.remaining(), 2 * TERM);
        first.release().unwrap();
        assert!(table.revoke(&2, Revoke::Now).is_ok() && second.check().is_err());
        assert!(table.is_empty());
        table.close();
    });
}

fn nothing_is_granted(table: &Table) {
    for key in [1, 77] {
        let closed = Err(TryAcquireError::Closed);
        assert_eq!(table.try_acquire(&key, holder(9), TERM).map(drop), closed);
        assert_eq!(table.try_acquire_owned(&key, holder(9), TERM).map(drop), closed);
        assert_eq!(table.reacquire(&key, holder(1), TERM).map(drop), closed);
        let mut later = table.queued(&key, holder(9), TERM);
        assert_eq!(poll(&mut later).map_ok(drop), Poll::Ready(closed));
        let (closed, me) = (Err(AcquireError::Closed), leases(table).holder("bob", TERM));
        assert_eq!(me.acquire(key).wait().map(drop), closed);
        assert_eq!(me.acquire(key).timeout(Duration::ZERO).wait().map(drop), closed);
        assert_eq!(me.acquire_all([key]).wait().map(drop), closed);
    }
}

/// After the table was closed, no lease is handed over, however it ends.
#[test]
fn inv_40_nothing_is_handed_over_after_the_table_was_closed() {
    for way in 0..4 {
        let (table, clock) = by_hand();
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let mut wait = table.queued(&1, holder(2), TERM);
        is_pending(&mut wait);
        table.close();
        match way {
            0 => lease.release().unwrap(),
            1 => _ = table.revoke(&1, Revoke::Now).unwrap(),
            2 => {
                clock.advance(TERM + TICK);
                assert_eq!(sweep_all(&table, 10).expired, 1);
            }
            _ => drop(wait),
        }
        assert!(table.inspect(&1).is_none() || way == 3);
        assert_eq!(table.stats().hand_overs, 0);
    }
}

/// A request was granted before the table was closed, and is polled when that lease is over. It returns the error.
#[test]
fn inv_40_a_request_whose_lease_is_over_returns_that_the_table_is_closed() {
    let (table, clock) = by_hand();
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    let mut wait = table.queued(&1, holder(2), TERM);
    is_pending(&mut wait);
    drop(lease);
    table.close();
    clock.advance(TERM);
    assert_eq!(poll(&mut wait).map_ok(drop), Poll::Ready(Err(TryAcquireError::Closed)));
}

/// Leases and requests keep the table. When they end, the lease goes to the next waiter, also without any handle.
#[test]
fn inv_39_the_last_lease_passes_on_after_the_last_handle() {
    let (table, _clock) = by_hand();
    let lease = table.try_acquire_owned(&1, holder(1), TERM).unwrap();
    let mut wait = table.queued_owned(&1, holder(2), TERM);
    let mut behind = table.queued_owned(&1, holder(3), TERM);
    is_pending(&mut wait);
    is_pending(&mut behind);
    let weak = table.downgrade();
    drop(table);
    drop(lease);
    granted(&mut wait).release().unwrap();
    drop(wait);
    assert_eq!(granted(&mut behind).holder(), holder(3));
    drop(behind);
    assert!(weak.upgrade().is_none());
}

/// A waker drops the last handles, in the sweeper's thread or in the thread that releases the lease.
#[test]
fn inv_40_a_waker_may_drop_the_table() {
    for swept in [false, true] {
        watched(move || {
            let table = Real::builder().shards(1).sweeper(Sweeper::new().name("t-waker"));
            let table = table.build().unwrap();
            let lease = table.try_acquire_owned(&1, holder(1), HOUR).unwrap();
            let mut wait = table.queued_owned(&1, holder(2), HOUR);
            let mut behind = table.queued_owned(&1, holder(3), HOUR);
            let (sender, receiver) = mpsc::channel();
            let weak = table.downgrade();
            let handles = Arc::new(std::sync::Mutex::new(None));
            let taken = handles.clone();
            let waker = wakers::odd(wakers::Op::Wake, move || {
                let handles: Option<(Real, QueuedOwned<u64>, QueuedOwned<u64>)> =
                    taken.lock().unwrap().take();
                drop(handles);
                sender.send(std::thread::current().id()).unwrap();
            });
            assert!(poll_by(&mut wait, &waker).is_pending());
            is_pending(&mut behind);
            *handles.lock().unwrap() = Some((table.clone(), wait, behind));
            if swept {
                table.revoke(&1, Revoke::After(50 * MS)).unwrap();
                // A `Grant` keeps nothing.
                let _ = lease.into_grant();
                drop(table);
            } else {
                drop(table);
                drop(lease);
            }
            let by = receiver.recv_timeout(LONG).expect("the waker was called");
            assert_eq!(by == std::thread::current().id(), !swept);
            wait_for("the drop of the table", || weak.upgrade().is_none());
        });
    }
}

thread_local! {
    static KEPT: RefCell<Vec<Kept>> = const { RefCell::new(Vec::new()) };
}

enum Kept {
    Lease { _lease: Owned },
    Wait { _wait: QueuedOwned<u64, leasehold::table::DefaultHashBuilder, ManualClock> },
}

/// A thread-local's destructor drops leases and requests, while others wait.
#[test]
fn inv_39_leases_in_thread_locals_are_passed_on_when_the_thread_ends() {
    watched(|| {
        let (table, _clock) = by_hand();
        let mut behind = table.queued(&1, holder(9), TERM);
        let other = table.clone();
        let (sender, ready) = mpsc::channel();
        let (go, gone) = mpsc::channel::<()>();
        let thread = std::thread::spawn(move || {
            // The thread-local may be dropped before the table's own thread-locals, or after them.
            KEPT.with_borrow_mut(|kept| {
                let lease = other.try_acquire_owned(&1, holder(1), HOUR).unwrap();
                let mut wait = other.queued_owned(&1, holder(2), HOUR);
                is_pending(&mut wait);
                kept.push(Kept::Lease { _lease: lease });
                kept.push(Kept::Wait { _wait: wait });
            });
            sender.send(()).unwrap();
            let _ = gone.recv();
        });
        ready.recv().unwrap();
        is_pending(&mut behind);
        assert_eq!(queue(&table, 1), [holder(2), holder(9)]);
        drop(go);
        thread.join().unwrap();
        assert_eq!(granted(&mut behind).holder(), holder(9));
        assert!(table.is_empty() && table.waiting().is_empty());
    });
}

/// 37: a panic drops the lease while the thread unwinds.
#[test]
fn inv_37_a_panic_under_a_lease_passes_it_on() {
    let (table, _clock) = by_hand();
    let mut wait = table.queued(&1, holder(2), TERM);
    let unwinds = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let _lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let mut dropped = table.queued(&1, holder(3), TERM);
        is_pending(&mut dropped);
        is_pending(&mut wait);
        crate::support::keys::planned_panic();
    }));
    assert!(unwinds.is_err());
    assert_eq!(granted(&mut wait).holder(), holder(2));
}

/// The table is closed in the middle of a request. Its lease is revoked before the request finds that, and ends once.
#[test]
fn a_lease_that_was_granted_too_late_ends_once() {
    let clock = Hooked(Arc::default());
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).shards(1).sweep_by_hand();
    let table = table.build().unwrap();
    drop(table.try_acquire(&1, holder(1), TERM).unwrap());
    let (hook, closes, revokes) = (clock.0.clone(), table.clone(), table.clone());
    let revoke = move || _ = revokes.revoke(&1, Revoke::Now).unwrap();
    let close = move || {
        closes.close();
        // When the request reads the clock again, it is about to end its lease.
        *hook.lock().unwrap() = Some((0, Box::new(revoke)));
    };
    *clock.0.lock().unwrap() = Some((0, Box::new(close)));
    let late = table.try_acquire(&1, holder(1), TERM).unwrap();
    assert_eq!((late.check(), table.stats().revocations), (Err(Lost::Revoked), 1));
}
