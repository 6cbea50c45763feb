//! Models of in-process permits: the cached deadline, and the holder's twin.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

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

/// A holder's first permit creates its twin while another thread ends the holder. No permit survives.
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
