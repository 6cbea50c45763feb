//! Futures that are dropped, forgotten, or polled by another task.

use leasehold::AcquireError;
use leasehold::table::Revoke;

use super::*;
use crate::support::{LIMIT, RECLAIMED, TERM};

/// The point at which a future is dropped.
#[derive(Clone, Copy, Debug, PartialEq)]
enum At {
    NeverPolled,
    Pending,
    /// First in the queue; `Pending` is in the middle, and `Last` is last.
    First,
    Last,
    Granted,
    /// The lease has expired, and cannot be taken over yet.
    GrantedAndExpired,
    GrantedAndReclaimable,
    GrantedAndPassedOn,
    Closed,
}

const POINTS: [At; 9] = [
    At::NeverPolled,
    At::Pending,
    At::First,
    At::Last,
    At::Granted,
    At::GrantedAndExpired,
    At::GrantedAndReclaimable,
    At::GrantedAndPassedOn,
    At::Closed,
];

/// Drops a future at that point. The waiter behind it is still served, and nothing is left.
fn drops_at(at: At, world: &World, timeout: Option<Duration>) {
    let mut lease = Some(world.acquire("1", 1));
    let make = |name| timeout.into_iter().fold(request(world, name), Acquire::timeout);
    let [mut before, mut victim, mut behind] = [2, 3, 4].map(make);
    let [(count, waker), (victims_count, victims_waker)] = [(); 2].map(|()| Count::new());
    let is_before = matches!(at, At::Pending | At::Last);
    if is_before {
        is_pending(&mut before);
    }
    if at != At::NeverPolled {
        assert!(poll_by(&mut victim, &victims_waker).is_pending());
    }
    if at != At::Last {
        assert!(poll_by(&mut behind, &waker).is_pending());
    }
    if format!("{at:?}").starts_with("Granted") {
        lease = None;
        assert_eq!((owner(world), victims_count.get()), (Some(3), 1));
    }
    match at {
        At::GrantedAndExpired => world.clock.advance(RECLAIMED),
        At::GrantedAndReclaimable => world.clock.advance(RECLAIMED + TICK),
        At::GrantedAndPassedOn => {
            world.jump(RECLAIMED + TICK);
            assert_eq!((world.leases.stats().expirations, count.get()), (1, 1));
        }
        At::Closed => drop(world.leases.close()),
        _ => {}
    }
    drop(victim);
    assert_eq!(Arc::strong_count(&victims_count), 2, "{at:?} leaves a waker behind");
    if at == At::Closed {
        assert!(matches!(poll(&mut behind), Poll::Ready(Err(AcquireError::Closed))));
        return;
    }
    if let Some(lease) = lease {
        assert!(!waiters(world).contains(&3), "{at:?}");
        assert_eq!((lease.release(), victims_count.get()), (Ok(()), 0), "{at:?}");
    } else {
        // The lease goes to the next waiter, if it did not before.
        assert_eq!((owner(world), count.get()), (Some(4), 1), "{at:?}");
    }
    if is_before {
        granted(&mut before).release().unwrap();
    }
    assert_eq!(granted(&mut behind).remaining(), LIMIT, "{at:?}");
    assert!(is_idle(world) && world.is_free(1));
}

#[test]
fn inv_30_a_future_may_be_dropped_at_any_point() {
    for at in POINTS {
        for timeout in [None, Some(HOUR)] {
            on_both_tiers(|world| drops_at(at, &world, timeout));
        }
    }
}

#[test]
fn inv_29_a_dropped_future_passes_its_lease_on() {
    on_both_tiers(|world| {
        let lease = world.acquire("100", 1);
        let mut waits: Vec<_> = (0..40).map(|name| request(&world, name)).collect();
        waits.iter_mut().for_each(is_pending);
        drop(lease);
        // Each future is granted the lease when the one before is dropped.
        for (name, wait) in waits.drain(..39).enumerate() {
            assert_eq!(owner(&world), Some(name));
            drop(wait);
        }
        granted(&mut waits[0]).release().unwrap();
    });
}

#[test]
fn inv_36_the_lease_of_a_forgotten_future_expires() {
    on_both_tiers(|world| {
        let lease = world.acquire("1", 1);
        let [mut forgotten, mut never, mut behind] = [2, 9, 3].map(|name| request(&world, name));
        is_pending(&mut forgotten);
        is_pending(&mut behind);
        std::mem::forget(forgotten);
        drop(lease);
        world.jump(RECLAIMED);
        is_pending(&mut behind);
        world.jump(TICK);
        assert_eq!(granted(&mut behind).remaining(), LIMIT);
        granted(&mut never).release().unwrap();
        assert!(is_idle(&world));
    });
}

/// A future that is polled too late queues again, behind the others that wait by then.
#[test]
fn inv_16_a_lease_that_has_expired_is_never_returned() {
    for late in [LIMIT, RECLAIMED, RECLAIMED + TICK, HOUR] {
        on_both_tiers(|world| {
            let lease = world.acquire("1", 1);
            let [mut late_one, mut behind] = [2, 3].map(|name| request(&world, name));
            is_pending(&mut late_one);
            is_pending(&mut behind);
            lease.release().unwrap();
            world.clock.advance(late);
            is_pending(&mut late_one);
            world.jump(TICK);
            let other = granted(&mut behind);
            assert_eq!(waiters(&world), [2], "{late:?}");
            other.release().unwrap();
            assert_eq!(granted(&mut late_one).remaining(), LIMIT);
        });
    }
}

/// A lease that was revoked between its grant and the poll is not returned either.
#[test]
fn inv_16_a_lease_that_was_revoked_before_the_poll_is_never_returned() {
    let check = |world: World, revoke: fn(&World)| {
        let (lease, mut wait) = (world.acquire("1", 1), request(&world, 2));
        is_pending(&mut wait);
        lease.release().unwrap();
        revoke(&world);
        assert!(granted(&mut wait).renew().is_ok());
    };
    on_both_tiers(|world| check(world, |world| drop(world.leases.revoke(1, Duration::ZERO))));
    check(World::shared(), |world| _ = world.table.revoke(&1, Revoke::Now).unwrap());
}

#[test]
fn inv_31_the_waker_of_the_last_poll_is_woken() {
    on_both_tiers(|world| {
        let (lease, mut wait) = (world.acquire("1", 1), request(&world, 2));
        let wakers = [(); 5].map(|()| Count::new());
        let clones = || wakers.each_ref().map(|(count, _)| Arc::strong_count(count) - 2);
        // Wakers that were replaced are dropped, and the same one is not kept twice.
        for (_, waker) in wakers.iter().chain(&wakers[4..]) {
            assert!(poll_by(&mut wait, waker).is_pending());
        }
        assert_eq!(clones(), [0, 0, 0, 0, 1]);
        drop(lease);
        assert_eq!(wakers.each_ref().map(|(count, _)| count.get()), [0, 0, 0, 0, 1]);
        assert_eq!(clones(), [0; 5]);
        granted(&mut wait).release().unwrap();
    });
}

/// The lease is granted while the new waker is being cloned.
#[test]
fn inv_31_granted_while_the_waker_is_cloned() {
    on_both_tiers(|world| {
        let lease = std::sync::Mutex::new(Some(world.acquire("1", 1)));
        let mut wait = request(&world, 2);
        is_pending(&mut wait);
        let waker = wakers::odd(wakers::Op::Clone, move || drop(lease.lock().unwrap().take()));
        assert!(matches!(poll_by(&mut wait, &waker), Poll::Ready(Ok(_))));
    });
}

#[test]
fn a_future_that_is_done_is_not_polled_again() {
    on_both_tiers(|world| {
        let mut wait = request(&world, 2);
        drop(granted(&mut wait));
        let again =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(poll(&mut wait))));
        assert!(again.is_err() && is_idle(&world));
    });
}

/// A request with a bad term is rejected when it is polled, and is never in the queue.
#[test]
fn inv_21_terms_of_any_length_have_a_defined_result() {
    on_both_tiers(|world| {
        let mut lease = world.acquire("1", 1);
        for term in [Duration::ZERO, NANO, TERM_MAX, Duration::MAX] {
            for key in [1, 2] {
                let outcome = poll(&mut world.leases.holder("2", term).acquire(key));
                assert!(matches!(outcome, Poll::Ready(Err(AcquireError::Failed(_)))), "{term:?}");
            }
        }
        assert_eq!(world.leases.stats().waits, 0);
        for term in [8 * TICK, TERM, TERM_MAX / 5 * 4] {
            let mut wait = world.leases.holder("2", term).acquire(1);
            is_pending(&mut wait);
            drop(lease);
            lease = granted(&mut wait);
            assert_eq!(lease.remaining(), term / 8 * 9);
        }
    });
}
