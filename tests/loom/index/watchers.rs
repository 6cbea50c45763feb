//! Models of watchers and renewals that rely on the scans of the index.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold::{Ended, Lease};

use super::queues::Flag;
use super::{LIMIT, RECLAIMED, TICK, World};
use crate::support::explore;

/// Returns a racer that registers a watcher.
fn watch(lease: &Lease<u64>) -> impl FnOnce() -> (Ended<u64>, Arc<Flag>) + use<> {
    let (mut ended, woken) = (lease.ended(), Arc::<Flag>::default());
    move || {
        let waker = Waker::from(woken.clone());
        assert!(Pin::new(&mut ended).poll(&mut Context::from_waker(&waker)).is_pending());
        (ended, woken)
    }
}

fn assert_woken_after(world: &World, time: Duration, woken: &Flag) {
    world.clock.advance(time - TICK);
    world.sweeper()();
    assert!(!woken.take());
    world.clock.advance(TICK);
    world.sweeper()();
    assert!(woken.take());
}

/// A scan that misses the mark leaves the next one due at the end of the term.
#[test]
fn a_watcher_against_the_scan() {
    explore(3, &["woken"], |outcomes| {
        let world = World::new();
        let lease = world.take(1);
        world.make_scan_due(11 * TICK);
        let ((_ended, woken), ()) = outcomes.race_two(watch(&lease), world.sweeper());
        assert_woken_after(&world, LIMIT - 11 * TICK, &woken);
        outcomes.reach("woken");
    });
}

/// No scan finds a reclaimed lease, so either the watcher finds it expired, or it gets a timer.
#[test]
fn a_watcher_against_a_successor() {
    explore(2, &["at once", "woken"], |outcomes| {
        let world = World::new();
        let lease = world.take(1);
        let mut ended = lease.ended();
        let woken = Arc::<Flag>::default();
        let waker = Waker::from(woken.clone());
        let watch = move || (Pin::new(&mut ended).poll(&mut Context::from_waker(&waker)), ended);
        let other = world.clone();
        let successor = move || {
            other.clock.advance(RECLAIMED);
            other.take(1)
        };
        let ((poll, _ended), _next) = outcomes.race_two(watch, successor);
        world.sweeper()();
        assert!(poll.is_ready() || woken.take());
        outcomes.reach(if poll.is_ready() { "at once" } else { "woken" });
    });
}
