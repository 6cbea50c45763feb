//! The end of a table, which is closed or dropped.

use std::cell::RefCell;

use leasehold::table::{LeaseTable, Lost, Revoke, Sweeper, TryAcquireError};
use leasehold::{AcquireError, Lease};

use super::reports::Hooked;
use super::*;
use crate::support::{LIMIT, RECLAIMED, TERM, Tier};

fn is_closed<T>(request: &mut (impl Future<Output = Result<T, AcquireError>> + Unpin)) -> bool {
    matches!(poll(request), Poll::Ready(Err(AcquireError::Closed)))
}

#[test]
fn inv_40_closing_ends_all_requests() {
    watched(|| {
        on_both_tiers(|world| close_while_requests_wait(&world, false));
        let world = World::shared();
        assert!(!world.table.is_closed());
        close_while_requests_wait(&world, true);
        assert!(world.table.is_closed());
        let closed = Err(TryAcquireError::Closed);
        assert_eq!(world.table.try_acquire(&1, holder(9), TERM).map(drop), closed);
        assert_eq!(world.table.reacquire(&77, holder(9), TERM).map(drop), closed);
    });
}

fn close_while_requests_wait(world: &World, by_table: bool) {
    let (me, [mut first, second, third]) =
        (world.holder("ann"), [1, 2, 3].map(|key| world.acquire("bob", key)));
    let counts = [(); 3].map(|()| Count::new());
    let (mut one, mut never, mut granted_before) = (me.acquire(1), me.acquire(1), me.acquire(3));
    let mut all = me.acquire_all([1, 2, 3]);
    assert!(poll_by(&mut one, &counts[0].1).is_pending());
    assert!(poll_by(&mut granted_before, &counts[1].1).is_pending());
    assert!(poll_by(&mut all, &counts[2].1).is_pending());
    third.release().unwrap();
    std::thread::scope(|scope| {
        let threads = [
            spawn_in(scope, || me.acquire(1).wait().map(drop)),
            spawn_in(scope, || me.acquire(2).timeout(LONG * 10).wait().map(drop)),
            spawn_in(scope, || me.acquire_all([1, 2]).wait().map(drop)),
        ];
        wait_for("threads", || world.leases.stats().waiting == 5);
        if by_table {
            world.table.close();
        } else {
            drop(world.leases.close());
        }
        for thread in threads {
            assert_eq!(thread.join().unwrap(), Err(AcquireError::Closed));
        }
    });
    assert!(counts.iter().all(|(count, _)| count.get() > 0));
    assert_eq!(world.leases.stats().waiting, 0);
    // `Leases::close` also takes back a lease that its request has not returned yet.
    if by_table {
        granted(&mut granted_before).release().unwrap();
    } else {
        assert!(is_closed(&mut granted_before));
    }
    assert!(is_closed(&mut one) && is_closed(&mut all) && is_closed(&mut never));
    for key in [1, 77] {
        let closed = Err(AcquireError::Closed);
        assert_eq!(me.acquire(key).wait().map(drop), closed);
        assert_eq!(me.reacquire(key).timeout(Duration::ZERO).wait().map(drop), closed);
        assert_eq!(me.acquire_all([key]).wait().map(drop), closed);
    }
    // Leases that are held go on.
    world.jump(TERM);
    first.renew().unwrap();
    assert_eq!((first.remaining(), first.release()), (LIMIT, Ok(())));
    drop(world.leases.revoke(2, Duration::ZERO));
    assert!(second.release().is_err() && is_idle(world));
}

#[test]
fn inv_40_nothing_is_handed_over_after_closing() {
    for way in 0..3 {
        on_both_tiers(|world| {
            let (lease, mut wait) = (world.acquire("1", 1), request(&world, 2));
            is_pending(&mut wait);
            drop(world.leases.close());
            match way {
                0 => lease.release().unwrap(),
                1 => drop(world.leases.revoke(1, Duration::ZERO)),
                _ => {}
            }
            world.jump(RECLAIMED + TICK);
            assert_eq!((owner(&world), world.leases.stats().hand_overs), (None, 0));
            assert!(is_closed(&mut wait));
        });
    }
}

/// A request was granted before the leases were closed, and is polled when that lease has expired.
#[test]
fn inv_40_a_request_whose_lease_has_expired_fails_as_closed() {
    on_both_tiers(|world| {
        let (lease, mut wait) = (world.acquire("1", 1), request(&world, 2));
        is_pending(&mut wait);
        drop(lease);
        drop(world.leases.close());
        world.clock.advance(LIMIT);
        assert!(is_closed(&mut wait));
    });
}

/// Leases and requests keep the table alive, and hand the key over without any other handle.
#[test]
fn inv_39_the_last_lease_passes_on_after_the_last_handle() {
    on_both_tiers(|world| {
        let (lease, mut waits) = (world.acquire("1", 1), [2, 3].map(|name| request(&world, name)));
        waits.iter_mut().for_each(is_pending);
        let weak = world.table.downgrade();
        drop((world, lease));
        for mut wait in waits {
            granted(&mut wait).release().unwrap();
        }
        assert!(weak.upgrade().is_none());
    });
}

/// A waker drops the last handles, in the sweeper's thread or in the thread that releases the lease.
#[test]
fn inv_40_a_waker_may_drop_the_table() {
    for (tier, is_swept) in TIERS.into_iter().flat_map(|tier| [(tier, false), (tier, true)]) {
        watched(move || {
            let table = LeaseTable::<u64>::builder().sweeper(Sweeper::new().name("t-waker"));
            let table = table.shards(1).build().unwrap();
            let weak = table.downgrade();
            let leases = match tier {
                Tier::Fast => Leases::with_private_table(&table),
                _ => table.clone().into(),
            };
            let lease = leases.holder("ann", HOUR).acquire(1).wait().unwrap();
            let mut waits = [(); 2].map(|()| leases.holder("bob", HOUR).acquire(1));
            let (sender, receiver) = channel();
            let handles = Arc::new(std::sync::Mutex::new(None));
            let taken = handles.clone();
            let waker = wakers::odd(wakers::Op::Wake, move || {
                drop(taken.lock().unwrap().take());
                sender.send(std::thread::current().id()).unwrap();
            });
            // The timeout wakes the first request in the sweeper's thread.
            if is_swept {
                waits[0] = leases.holder("bob", HOUR).acquire(1).timeout(50 * MS);
            }
            let mut stored = handles.lock().unwrap();
            assert!(poll_by(&mut waits[0], &waker).is_pending());
            is_pending(&mut waits[1]);
            let (kept, dropped) = if is_swept { (Some(lease), None) } else { (None, Some(lease)) };
            *stored = Some((table, leases, waits, kept));
            drop(stored);
            drop(dropped);
            let by = receiver.recv_timeout(LONG).expect("the waker was called");
            assert_eq!(by == std::thread::current().id(), !is_swept);
            wait_for("the drop of the table", || weak.upgrade().is_none());
        });
    }
}

/// A thread-local's destructor drops a lease and a request, while another request waits.
#[test]
fn inv_39_leases_in_thread_locals_are_passed_on_when_the_thread_ends() {
    thread_local!(static KEPT: RefCell<Option<(Lease<u64>, Acquire<u64>)>> = const { RefCell::new(None) });
    watched(|| {
        on_both_tiers(|world| {
            let [first, mut second, mut behind] = [1, 2, 9].map(|name| request(&world, name));
            let (sender, ready) = channel();
            let (go, gone) = channel::<()>();
            let thread = spawn(move || {
                // The thread-local may be dropped before the library's own thread-locals, or after them.
                KEPT.with_borrow_mut(|kept| {
                    let lease = first.wait().unwrap();
                    is_pending(&mut second);
                    *kept = Some((lease, second));
                });
                sender.send(()).unwrap();
                let _ = gone.recv();
            });
            ready.recv().unwrap();
            is_pending(&mut behind);
            assert_eq!(waiters(&world), [2, 9]);
            drop(go);
            thread.join().unwrap();
            granted(&mut behind).release().unwrap();
            assert!(is_idle(&world));
        });
    });
}

#[test]
fn inv_37_a_panic_under_a_lease_passes_it_on() {
    on_both_tiers(|world| {
        let mut wait = request(&world, 2);
        let unwinds = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let (_lease, mut dropped) = (world.acquire("1", 1), request(&world, 3));
            is_pending(&mut dropped);
            is_pending(&mut wait);
            crate::support::keys::planned_panic();
        }));
        assert!(unwinds.is_err());
        assert_eq!(owner(&world), Some(2));
        granted(&mut wait).release().unwrap();
    });
}

/// The table is closed in the middle of a request. Its lease is revoked before the request finds that, and ends once.
#[test]
fn a_lease_that_was_granted_too_late_ends_once() {
    let clock = Hooked(Arc::default());
    let table = on_clock(clock.clone()).shards(1).sweep_by_hand();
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
