//! Models of in-process permits: the cached deadline, and the permit holder.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold::{Cause, Leases};
use loom::thread;

use crate::holder::{LIMIT, TERM, World};
use crate::support::explore;

/// A renewal at the last moment races with the request that would reclaim the slot. Never both are valid.
#[test]
fn renewal_against_a_successor() {
    explore(2, &["renewed", "replaced"], |outcomes| {
        let world = World::new();
        let mut permit = world.holder("ann").permit(1, 1).wait().unwrap();
        world.clock.advance(LIMIT - Duration::from_micros(1));
        let (bob, clock) = (world.holder("bob"), world.clock.clone());
        let successor = thread::spawn(move || {
            clock.advance(TERM / 2);
            bob.permit(1, 1).if_free().wait()
        });
        let renewed = permit.renew().is_ok();
        let successor = successor.join().unwrap();
        assert_eq!((permit.check().is_ok(), successor.is_err()), (renewed, renewed));
        outcomes.reach(if renewed { "renewed" } else { "replaced" });
    });
}

/// One thread reclaims an expired lease for a waiter, which another thread polls. Once the waiter has it, the former
/// holder's cached deadline counts no more, even if the clock steps back.
#[test]
fn a_reclaimed_lease_against_a_clock_that_steps_back() {
    explore(2, &["collected", "waiting"], |outcomes| {
        let (world, cx) = (World::new(), || Context::from_waker(Waker::noop()));
        let old = world.holder("ann").as_rw().exclusive(1).wait().unwrap();
        let mut next = world.holder("bob").as_rw().exclusive(1);
        assert!(Pin::new(&mut next).poll(&mut cx()).is_pending());
        world.clock.advance(TERM * 2);
        let (cy, clock) = (world.holder("cy"), world.clock.clone());
        let reclaim = move || drop(cy.as_rw().exclusive(1).if_free().wait());
        let collect = move || {
            let polled = Pin::new(&mut next).poll(&mut cx());
            if polled.is_ready() {
                clock.step_back(TERM * 2);
                assert_eq!(old.check().unwrap_err().cause, Cause::Expired);
            }
            (polled.is_ready(), old, next)
        };
        let ((), (is_collected, ..)) = outcomes.race_two(reclaim, collect);
        outcomes.reach(if is_collected { "collected" } else { "waiting" });
    });
}

/// Other leases of the table revoke a lease while its holder renews it and caches the new deadline.
#[test]
fn a_revocation_by_other_leases_against_a_renewal() {
    explore(2, &["renewed", "revoked"], |outcomes| {
        let world = World::new();
        let other = Leases::from(world.table.clone());
        let mut lease = world.holder("ann").as_rw().exclusive(1).wait().unwrap();
        world.clock.advance(TERM / 2);
        let ((renewed, lease), ()) = outcomes.race_two(
            move || (lease.renew(), lease),
            move || drop(other.as_rw().revoke(1, Duration::ZERO)),
        );
        assert_eq!(lease.check().unwrap_err().cause, Cause::Revoked);
        outcomes.reach(if renewed.is_ok() { "renewed" } else { "revoked" });
    });
}

/// A holder's first permit creates its permit holder while another thread ends the holder. No permit survives.
#[test]
fn the_first_permit_against_the_end_of_its_holder() {
    explore(2, &["granted", "rejected"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let same = ann.clone();
        let ender = thread::spawn(move || same.end());
        let permit = ann.permit(1, 1).wait();
        ender.join().unwrap();
        assert!(permit.iter().all(|permit| permit.check().is_err()));
        assert!(world.holder("bob").permit(1, 1).if_free().wait().is_ok());
        outcomes.reach(if permit.is_ok() { "granted" } else { "rejected" });
    });
}

/// A release hands the slot to a waiter that is being cancelled. The next waiter gets it.
#[test]
fn release_against_cancellation() {
    explore(2, &["2 grants", "3 grants"], |outcomes| {
        let (world, mut cx) = (World::new(), Context::from_waker(Waker::noop()));
        let held = world.holder("ann").permit(1, 1).wait().unwrap();
        let [mut first, mut second] = ["bob", "cy"].map(|name| world.holder(name).permit(1, 1));
        assert!(Pin::new(&mut first).poll(&mut cx).is_pending());
        assert!(Pin::new(&mut second).poll(&mut cx).is_pending());
        let releaser = thread::spawn(move || drop(held));
        drop(first);
        releaser.join().unwrap();
        assert!(matches!(Pin::new(&mut second).poll(&mut cx), Poll::Ready(Ok(_))));
        outcomes.reach(format!("{} grants", world.leases.stats().grants));
    });
}

/// A waiter is polled with another waker, which it clones without the lock, while a release serves it.
#[test]
fn release_against_a_change_of_waker() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }
    explore(2, &["collected", "woken"], |outcomes| {
        let world = World::new();
        let held = world.holder("ann").permit(1, 1).wait().unwrap();
        let mut next = world.holder("bob").permit(1, 1);
        assert!(Pin::new(&mut next).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let flag = Arc::new(Flag(AtomicBool::new(false)));
        let waker = Waker::from(flag.clone());
        let poll = move || (Pin::new(&mut next).poll(&mut Context::from_waker(&waker)), next);
        let ((), (polled, _next)) = outcomes.race_two(move || drop(held), poll);
        assert!(matches!(polled, Poll::Ready(Ok(_))) || flag.0.load(Relaxed));
        outcomes.reach(if polled.is_ready() { "collected" } else { "woken" });
    });
}
