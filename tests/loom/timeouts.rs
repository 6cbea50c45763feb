//! Models of the timeouts of tasks, which share a timer with the others of their stripe.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake};
use std::time::Duration;

use leasehold::permits::AcquirePermit;

use crate::holder::{TERM, World};
use crate::support::explore;

const TIMEOUT: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// A request for the one permit of a key.
struct Waiter {
    request: AcquirePermit<u64>,
    flag: Arc<Flag>,
}

impl Waiter {
    fn new(world: &World, limit: Duration) -> Self {
        assert!(4 * limit <= TERM);
        Self { request: world.holder("bob").permit(1, 1).timeout(limit), flag: Arc::default() }
    }

    /// Returns whether it has timed out.
    fn poll(&mut self) -> bool {
        self.outcome().is_some()
    }

    /// Polls the request. If it is ready, returns whether it was granted, and releases the permit.
    fn outcome(&mut self) -> Option<bool> {
        let waker = self.flag.clone().into();
        let polled = Pin::new(&mut self.request).poll(&mut Context::from_waker(&waker));
        if let Poll::Ready(result) = polled { Some(result.is_ok()) } else { None }
    }

    fn is_woken(&self) -> bool {
        self.flag.0.load(Relaxed)
    }
}

/// A timeout is cancelled while a sweep fires it. The later one of its stripe keeps a timer, and no waker is left behind.
#[test]
fn a_timeout_against_its_cancellation_and_its_sweep() {
    explore(2, &["fired", "cancelled"], |outcomes| {
        let world = World::new();
        let _held = world.holder("ann").permit(1, 1).wait().unwrap();
        let [mut early, mut late] = [1, 2].map(|times| Waiter::new(&world, times * TIMEOUT));
        assert!(!early.poll() && !late.poll());
        world.clock.advance(TIMEOUT * 3 / 2);
        let Waiter { request, flag } = early;
        let table = world.table.clone();
        outcomes.race_two(move || drop(request), move || table.sweep(1).unwrap().more);
        assert_eq!(Arc::strong_count(&flag), 1);
        assert!(!late.is_woken());

        world.clock.advance(TIMEOUT);
        _ = world.table.sweep(1).unwrap();
        assert!(late.is_woken() && late.poll());
        outcomes.reach(if flag.0.load(Relaxed) { "fired" } else { "cancelled" });
    });
}

/// A task is polled again on its thread, while another one cancels the stripe's other timeout and sweeps past the tick.
/// The task times out in that poll, or is woken by that sweep.
#[test]
fn a_new_entry_against_a_cancellation_and_a_sweep() {
    explore(2, &["timed out", "woken"], |outcomes| {
        let world = World::new();
        let _held = world.holder("ann").permit(1, 1).wait().unwrap();
        let [mut other, mut waiter] = [(); 2].map(|()| Waiter::new(&world, TIMEOUT));
        assert!(!other.poll() && !waiter.poll());
        waiter.flag = Arc::default();
        let clock = world.clock.clone();
        let table = world.table.clone();
        let sweeper = loom::thread::spawn(move || {
            drop(other);
            clock.advance(2 * TIMEOUT);
            _ = table.sweep(1).unwrap();
        });
        let has_timed_out = waiter.poll();
        sweeper.join().unwrap();
        assert!(has_timed_out || waiter.is_woken());
        outcomes.reach(if has_timed_out { "timed out" } else { "woken" });
    });
}

/// A stripe's last timeout is cancelled on another thread, while its own thread adds the next. That one keeps its timer.
#[test]
fn the_first_timeout_against_the_cancellation_of_the_last() {
    explore(2, &["woken"], |outcomes| {
        let world = World::new();
        let _held = world.holder("ann").permit(1, 1).wait().unwrap();
        let [mut last, mut first] = [(); 2].map(|()| Waiter::new(&world, TIMEOUT));
        assert!(!last.poll());
        let canceller = loom::thread::spawn(move || drop(last));
        assert!(!first.poll());
        canceller.join().unwrap();
        world.clock.advance(2 * TIMEOUT);
        _ = world.table.sweep(1).unwrap();
        assert!(first.is_woken());
        outcomes.reach("woken");
    });
}

/// A sweep finds a waiter's timeout passed, while another thread releases the permit and polls that waiter. The waiter gets
/// the permit exactly if it was offered that before its withdrawal, and the next one gets it either way.
#[test]
fn a_timeout_of_a_permit_against_an_offer_and_a_poll() {
    explore(2, &["granted", "timed out"], |outcomes| {
        let world = World::new();
        let held = world.holder("ann").permit(1, 1).wait().unwrap();
        let [mut first, mut next] = [1, 2].map(|times| Waiter::new(&world, times * TIMEOUT));
        assert!(!first.poll() && !next.poll());
        world.clock.advance(TIMEOUT * 3 / 2);
        let table = world.table.clone();
        let run = move || {
            drop(held);
            first.is_woken().then(|| first.outcome()).ok_or(first)
        };
        let (_, early) = outcomes.race_two(move || table.sweep(1).unwrap().more, run);
        let is_granted = early.unwrap_or_else(|mut first| first.outcome()).expect("it is ready");
        assert!(next.is_woken() && next.outcome() == Some(true));
        assert_eq!(world.leases.stats().hand_overs, 1 + u64::from(is_granted));
        outcomes.reach(if is_granted { "granted" } else { "timed out" });
    });
}
