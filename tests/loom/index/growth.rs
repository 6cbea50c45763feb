//! Models of an index that grows. A model's annex has one line of two cells, whose counters are full at 1.

use std::time::Duration;

use leasehold::AcquireError;

use super::queues::Task;
use super::{LIMIT, OLD, RECLAIMED, TERM, TICK, World};
use crate::support::{Racer, explore};

/// The longest term misses the fast path, so a request with it raises a count and uses the table.
const LONGEST: Duration = Duration::from_secs(898_560);

impl World {
    fn grown(growths: usize) -> Self {
        let world = Self::new();
        (0..growths).for_each(|_| world.leases.grow_index());
        world
    }

    /// Returns a racer that makes the index grow, and then continues as another.
    fn after_growth<T: 'static>(&self, then: impl FnOnce() -> T + 'static) -> Racer<T> {
        let leases = self.leases.clone();
        Box::new(move || {
            leases.grow_index();
            then()
        })
    }

    /// Like [`attempt`](Self::attempt), in the table.
    fn attempt_in_table(&self) -> Racer<bool> {
        let world = self.clone();
        let me = self.leases.holder("cid", LONGEST);
        Box::new(move || me.acquire(1).if_free().wait().map(|lease| world.work(lease)).is_ok())
    }
}

/// Races two attempts on key 1, which must see each other's work and get rising tokens.
fn take_turns(growths: usize, racers: fn(&World) -> [Racer<bool>; 2]) {
    explore(2, &["one", "both"], move |outcomes| {
        let world = World::grown(growths);
        let granted = outcomes.race(racers(&world));
        assert_ne!(granted, [false; 2]);
        world.work(world.take(1));
        outcomes.reach(if granted == [true; 2] { "both" } else { "one" });
    });
}

#[test]
fn a_grant_in_a_bucket_against_a_growth() {
    take_turns(0, |world| [world.attempt(), world.after_growth(world.attempt())]);
}

#[test]
fn a_grant_in_an_annex_against_a_growth() {
    take_turns(1, |world| [world.attempt(), world.after_growth(world.attempt())]);
}

#[test]
fn two_grants_in_one_line() {
    take_turns(1, |world| [world.attempt(), world.attempt()]);
}

/// One of the two annexes may be dropped, and no request is left in it.
#[test]
fn two_growths_with_a_grant_each() {
    take_turns(0, |world| [(); 2].map(|()| world.after_growth(world.attempt())));
}

/// The count may be raised in the bucket after the other request has come and gone in the annex.
#[test]
fn a_request_for_the_table_against_a_growth_and_a_grant() {
    take_turns(0, |world| [world.attempt_in_table(), world.after_growth(world.attempt())]);
}

/// The count is on a level that the short request does not know when it starts.
#[test]
fn a_grant_against_a_growth_and_a_request_for_the_table() {
    take_turns(0, |world| [world.attempt(), world.after_growth(world.attempt_in_table())]);
}

#[test]
fn a_grant_in_an_annex_against_a_request_for_the_table() {
    take_turns(1, |world| [world.attempt(), world.attempt_in_table()]);
}

/// The queue stays with its cell, and a request on the new level never passes it.
fn hand_over_during_growth(growths: usize) {
    explore(2, &["queued", "granted"], move |outcomes| {
        let world = World::grown(growths);
        let lease = world.take(1);
        let bob = Task::waiting(&world, "bob");
        let worker = world.clone();
        let hand_over = move || {
            worker.work(lease);
            worker.work(bob.granted());
        };
        let mut cid = Task::new(world.holder("cid").acquire(1));
        let ((), (early, cid)) =
            outcomes.race_two(hand_over, world.after_growth(move || (cid.run(), cid)));
        outcomes.reach(if early.is_some() { "granted" } else { "queued" });
        world.work(early.map_or_else(|| cid.granted(), Result::unwrap));
    });
}

#[test]
fn a_hand_over_in_a_bucket_against_a_growth() {
    hand_over_during_growth(0);
}

#[test]
fn a_hand_over_in_an_annex_against_a_growth() {
    hand_over_during_growth(1);
}

/// The lease leaves its cell for a count in the new annex, where a request in the bucket does not look.
#[test]
fn a_request_against_a_growth_and_a_promotion() {
    explore(2, &["rejected"], |outcomes| {
        let world = World::new();
        // In the second cell, so that the request gets the first.
        let first = world.take(2);
        let lease = world.take(1);
        drop(first);
        world.make_scan_due(OLD);
        let bob = world.holder("bob");
        let request = move || bob.acquire(1).if_free().wait().map(drop);
        let (result, ()) = outcomes.race_two(request, world.after_growth(world.sweeper()));
        assert!(matches!(result, Err(AcquireError::Held { .. })), "{result:?}");
        assert_eq!((lease.remaining(), world.table.len()), (LIMIT - OLD, 1));
        outcomes.reach("rejected");
    });
}

/// A request in the annex finds the lease in the bucket, or its count.
#[test]
fn a_request_in_an_annex_against_a_promotion() {
    explore(2, &["rejected"], |outcomes| {
        let world = World::new();
        let _lease = world.old_lease();
        world.leases.grow_index();
        assert!(outcomes.race_two(world.grab(), world.sweeper()).0.is_none());
        outcomes.reach("rejected");
    });
}

/// A lookup finds a lease that was granted before it began, on whichever level that is.
#[test]
fn a_lookup_against_a_growth() {
    explore(3, &["found"], |outcomes| {
        let world = World::grown(1);
        let _lease = world.take(1);
        let leases = world.leases.clone();
        let (owner, ()) =
            outcomes.race_two(move || leases.owner(1).wait(), world.after_growth(|| ()));
        assert_eq!(owner.unwrap().as_deref(), Some("ann"));
        outcomes.reach("found");
    });
}

/// Races a grant with a scan. If that misses the lease, a later one must reclaim it.
fn grant_during_scan(growths: usize, scan: fn(&World) -> Racer<()>) {
    explore(3, &["reclaimed"], move |outcomes| {
        let world = World::grown(growths);
        world.make_scan_due(11 * TICK);
        let (_hung, ()) = outcomes.race_two(world.grab(), scan(&world));
        world.clock.advance(RECLAIMED);
        world.sweeper()();
        assert_eq!(world.leases.stats().expirations, 1);
        outcomes.reach("reclaimed");
    });
}

#[test]
fn a_grant_in_an_annex_against_the_scan() {
    grant_during_scan(1, |world| Box::new(world.sweeper()));
}

#[test]
fn a_grant_against_a_growth_and_the_scan() {
    grant_during_scan(0, |world| world.after_growth(world.sweeper()));
}

/// A lease whose line is due already does not rely on the thread that made it so, which may be paused.
#[test]
fn a_lease_expires_beside_a_paused_grant_in_its_line() {
    explore(1, &["reclaimed"], |outcomes| {
        let world = World::grown(1);
        let other = world.leases.holder("bob", TERM / 2);
        let neighbour = move || drop(other.acquire(2).wait());
        let hanging = world.clone();
        let hang = move || {
            let _hung = hanging.take(1);
            hanging.clock.advance(RECLAIMED);
            hanging.sweeper()();
            assert!(hanging.leases.stats().expirations > 0);
        };
        outcomes.race_two(neighbour, hang);
        outcomes.reach("reclaimed");
    });
}
