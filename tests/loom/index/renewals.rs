//! Models of renewals by a timer, for a long call and for a task that waits in `renew_until`.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::{Lease, Watch};

use super::queues::Flag;
use super::{LIMIT, TERM, TICK, World};
use crate::support::explore;

impl World {
    /// Asserts that a lease is renewed in the background at each of the next two thirds of a term.
    fn assert_renewed(&self, watch: &Watch<u64>) {
        for _ in 0..2 {
            self.clock.advance(TERM / 3);
            self.sweeper()();
            assert_eq!(watch.remaining(), LIMIT);
        }
    }
}

/// A task that waits for an event, and then makes a long call.
struct Actor {
    task: Pin<Box<dyn Future<Output = Lease<u64>>>>,
    woken: Arc<Flag>,
    /// The waker that the event got last.
    sender: Rc<Cell<Option<Waker>>>,
    is_ready: Rc<Cell<bool>>,
}

impl Actor {
    fn new(mut lease: Lease<u64>) -> Self {
        let sender = Rc::new(Cell::new(None));
        let is_ready = Rc::new(Cell::new(false));
        let inbox = (sender.clone(), is_ready.clone());
        let event = poll_fn(move |cx| {
            inbox.0.set(Some(cx.waker().clone()));
            if inbox.1.get() { Poll::Ready(()) } else { Poll::Pending }
        });
        let task = Box::pin(async move {
            if lease.renew_until(event).await.is_ok() {
                lease.renew_for(Duration::MAX).unwrap();
            }
            lease
        });
        Self { task, woken: Arc::default(), sender, is_ready }
    }

    fn poll(&mut self) -> Poll<Lease<u64>> {
        self.task.as_mut().poll(&mut Context::from_waker(&self.woken.clone().into()))
    }
}

/// The request finds a renewal scheduled, which the timer is about to cancel.
#[test]
fn a_request_against_the_last_renewal() {
    explore(2, &["renewed"], |outcomes| {
        let world = World::new();
        let mut lease = world.take(1);
        lease.renew_for(TERM / 2).unwrap();
        world.clock.advance(TERM / 3);
        world.sweeper()();
        world.clock.advance(TERM / 3);
        let renew = move || lease.renew_for(Duration::MAX).map(|_| lease).unwrap();
        let (lease, ()) = outcomes.race_two(renew, world.sweeper());
        world.assert_renewed(&lease.watch());
        outcomes.reach("renewed");
    });
}

/// The next lease in the slot and the cell is not renewed by its predecessor's plan.
#[test]
fn a_release_against_a_renewal_by_the_timer() {
    explore(2, &["not renewed"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let mut lease = ann.acquire(1).wait().unwrap();
        lease.renew_for(Duration::MAX).unwrap();
        world.clock.advance(TERM / 3);
        let replace = move || {
            drop(lease);
            ann.acquire(1).if_free().wait().unwrap()
        };
        let (mut next, ()) = outcomes.race_two(replace, world.sweeper());
        world.clock.advance(TERM / 2);
        world.sweeper()();
        assert_eq!(next.remaining(), LIMIT - TERM / 2);
        next.renew_for(Duration::MAX).unwrap();
        world.assert_renewed(&next.watch());
        outcomes.reach("not renewed");
    });
}

/// If the sender limits the renewals after the poll, the task is woken again.
#[test]
fn an_event_against_the_poll_that_it_causes() {
    explore(3, &["polled at once", "polled later"], |outcomes| {
        let world = World::new();
        let lease = world.take(1);
        let watch = lease.watch();
        let mut actor = Actor::new(lease);
        assert!(actor.poll().is_pending());
        let sender = actor.sender.take().unwrap();
        let poll = move || {
            actor.woken.take();
            assert!(actor.poll().is_pending());
            actor
        };
        let ((), mut actor) = outcomes.race_two(move || sender.wake(), poll);
        let is_woken = actor.woken.take();
        assert!(!is_woken || actor.poll().is_pending());
        world.assert_renewed(&watch);
        outcomes.reach(if is_woken { "polled later" } else { "polled at once" });
    });
}

/// The waker of a wait that has ended does not limit the renewals of a later call.
#[test]
fn a_stale_event_against_a_long_call() {
    explore(3, &["renewed"], |outcomes| {
        let world = World::new();
        let mut actor = Actor::new(world.take(1));
        assert!(actor.poll().is_pending());
        let sender = actor.sender.take().unwrap();
        actor.is_ready.set(true);
        let ((), finished) = outcomes.race_two(move || sender.wake(), move || actor.poll());
        let Poll::Ready(lease) = finished else { panic!("the event is ready") };
        world.assert_renewed(&lease.watch());
        outcomes.reach("renewed");
    });
}

#[test]
fn a_wait_against_a_revocation() {
    explore(2, &["at once", "woken"], |outcomes| {
        let world = World::new();
        let mut actor = Actor::new(world.take(1));
        let leases = world.leases.clone();
        let revoke = move || drop(leases.revoke(1, TERM + TICK));
        let ((first, mut actor), ()) = outcomes.race_two(move || (actor.poll(), actor), revoke);
        assert!(first.is_ready() || actor.woken.take() && actor.poll().is_ready());
        outcomes.reach(if first.is_ready() { "at once" } else { "woken" });
    });
}
