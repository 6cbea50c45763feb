//! Buffers free the memory of a burst, even if they never become empty.

use std::thread;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::claims::{Claims, PushOptions};
use leasehold::clock::ManualClock;
use leasehold::registry::Registry;

use super::heap;
use crate::alone;
use crate::support::{TERM, World};

const BURST: u64 = 30_000;

/// Asserts that `drain` frees most of the memory that `fill` takes.
#[track_caller]
fn assert_returns(fill: impl FnOnce(), drain: impl FnOnce()) {
    let before = heap();
    fill();
    let peak = heap() - before;
    drain();
    let left = heap() - before;
    assert!(left < peak / 5, "{left} of {peak} bytes are left");
}

fn end_leases(world: &World, count: u64) {
    let me = world.holder("ann");
    (0..count).for_each(|_| drop(me.acquire(1).wait().unwrap()));
}

#[test]
fn a_reader_of_ends_catches_up() {
    let _alone = alone();
    // Threads that take turns get lanes, which are buffers of their own.
    for turns in [0, 40] {
        let world = World::new();
        let mut ends = world.leases.ends();
        for _ in 0..turns {
            end_leases(&world, 1);
            thread::scope(|scope| _ = scope.spawn(|| end_leases(&world, 1)));
        }
        let read = || (1..BURST).for_each(|_| _ = ends.try_recv().unwrap());
        assert_returns(|| end_leases(&world, BURST), read);
    }
}

#[test]
fn a_watcher_catches_up_or_falls_behind() {
    let _alone = alone();
    for catches_up in [true, false] {
        let registry = Registry::<u64, ()>::from(World::new().leases);
        let entry = registry.provider("ann", TERM).register(1, ()).wait().unwrap();
        let mut changes = registry.watch().max_unread(BURST as usize);
        assert_returns(
            || (1..BURST).for_each(|_| entry.set(()).unwrap()),
            || match catches_up {
                true => (1..BURST).for_each(|_| _ = changes.recv().unwrap()),
                false => entry.set(()).unwrap(),
            },
        );
    }
}

#[test]
fn a_receiver_of_expired_sessions_catches_up() {
    let _alone = alone();
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    let expired = sessions.expired();
    (0..BURST).for_each(|key| _ = sessions.try_insert(key, key, TERM).unwrap());
    sessions.sweep();
    clock.advance(TERM);
    assert_returns(
        || sessions.sweep(),
        || (1..BURST).for_each(|_| _ = expired.try_recv().unwrap()),
    );
}

/// The queue moves the entries of the claims, which must still find their items.
#[test]
fn a_job_queue_catches_up_while_items_are_claimed() {
    let _alone = alone();
    let world = World::new();
    let jobs = Claims::<u64, ()>::from(world.leases.clone());
    let worker = jobs.worker("ann", TERM);
    let next = || worker.next().timeout(Duration::ZERO).wait();
    let mut claims = Vec::new();
    // The claims of the first burst live through two compactions.
    for first in [0, 10_000] {
        assert_returns(
            || (first..first + 5_003).for_each(|key| jobs.push(key, ()).unwrap()),
            || {
                (0..5_000).for_each(|_| next().unwrap().finish().unwrap());
                claims.extend([(); 3].map(|()| next().unwrap()));
                jobs.push_with(5_000, (), PushOptions::new().rerun()).unwrap();
                assert!(next().is_err());
            },
        );
    }
    let [rerun, finished, dropped, buried, published, _hung] = claims.try_into().unwrap();
    rerun.finish().unwrap();
    finished.finish().unwrap();
    drop(dropped);
    buried.bury("poison").unwrap();
    published.finish_with(|| world.jump(2 * TERM)).unwrap();
    assert_eq!(jobs.buried()[0].key, 15_000);
    let again = Vec::from_iter(std::iter::from_fn(|| next().ok()));
    assert_eq!(Vec::from_iter(again.iter().map(|it| *it.key())), [5_000, 5_002, 15_002]);
}

#[test]
fn recordings_of_idle_leases_leave_nothing_behind() {
    let _alone = alone();
    let world = World::new();
    let before = heap();
    (0..5_000).for_each(|_| drop(world.leases.record(1)));
    assert!(heap() - before < 100_000, "{} bytes are left", heap() - before);
}
