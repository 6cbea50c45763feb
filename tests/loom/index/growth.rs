//! Models of an index that grows. The steps are those of `src/leases/index/levels.rs`.

use super::queues::Task;
use super::{LONGEST, RECLAIMED, TERM, TICK, World};
use crate::support::{Racer, explore};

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
    pub(super) fn attempt_in_table(&self) -> Racer<bool> {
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
fn a_grant_on_the_first_level_against_a_growth() {
    take_turns(0, |world| [world.attempt(), world.after_growth(world.attempt())]);
}

#[test]
fn a_grant_on_a_later_level_against_a_growth() {
    take_turns(1, |world| [world.attempt(), world.after_growth(world.attempt())]);
}

#[test]
fn two_grants_in_one_line() {
    take_turns(1, |world| [world.attempt(), world.attempt()]);
}

/// Both threads may create the same level.
#[test]
fn two_growths_with_a_grant_each() {
    take_turns(0, |world| [(); 2].map(|()| world.after_growth(world.attempt())));
}

/// The count may be raised on the old level after the other request has marked its class as drained.
#[test]
fn a_request_for_the_table_against_a_growth_and_a_grant() {
    take_turns(0, |world| [world.attempt_in_table(), world.after_growth(world.attempt())]);
}

/// The count is on a level that the other request does not know when it starts.
#[test]
fn a_grant_against_a_growth_and_a_request_for_the_table() {
    take_turns(0, |world| [world.attempt(), world.after_growth(world.attempt_in_table())]);
}

#[test]
fn a_grant_on_a_later_level_against_a_request_for_the_table() {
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
fn a_hand_over_on_the_first_level_against_a_growth() {
    hand_over_during_growth(0);
}

#[test]
fn a_hand_over_on_a_later_level_against_a_growth() {
    hand_over_during_growth(1);
}

/// Step 2: races a request with a growth, after which another key marks what has drained. The request's lease must
/// still be found.
fn request_against_a_mark(term: std::time::Duration) {
    explore(2, &["found"], move |outcomes| {
        let world = World::new();
        let bob = world.leases.holder("bob", term);
        let other = world.clone();
        let mark = world.after_growth(move || drop(other.take(2)));
        let (_lease, ()) = outcomes.race_two(move || bob.acquire(1).wait().unwrap(), mark);
        assert!(!world.attempt()() && !world.attempt_in_table()());
        outcomes.reach("found");
    });
}

#[test]
fn a_cell_against_a_growth_and_a_mark() {
    request_against_a_mark(TERM);
}

#[test]
fn a_count_against_a_growth_and_a_mark() {
    request_against_a_mark(LONGEST);
}

/// Step 5: a request that trusts a mark never reads the old cell, and must still see the work of its lease.
#[test]
fn a_request_against_a_release_and_a_mark() {
    explore(2, &["granted", "rejected"], |outcomes| {
        let world = World::new();
        let lease = world.take(1);
        world.leases.grow_index();
        let other = world.clone();
        let release = move || {
            other.work(lease);
            other.take(2)
        };
        let (_marker, is_granted) = outcomes.race_two(release, world.attempt());
        outcomes.reach(if is_granted { "granted" } else { "rejected" });
    });
}

/// Step 5: the cell of an heir is never empty, so its class does not drain, even two levels later.
#[test]
fn a_hand_over_against_a_mark() {
    explore(2, &["found"], |outcomes| {
        let world = World::new();
        let lease = world.take(1);
        let bob = Task::waiting(&world, "bob");
        world.leases.grow_index();
        let other = world.clone();
        outcomes.race_two(move || drop(lease), world.after_growth(move || drop(other.take(2))));
        assert!(!world.attempt()() && !world.attempt_in_table()());
        world.work(bob.granted());
        outcomes.reach("found");
    });
}

/// An heir on an outgrown level draws from the same counter as the permits on its key.
#[test]
fn an_heir_against_a_growth_and_a_permit() {
    explore(2, &["heir first", "permit first"], |outcomes| {
        let world = World::grown(1);
        let cid = world.holder("cid");
        let permit = move || cid.permit(1, 2).wait().unwrap().as_lease().token();
        let lease = world.take(1);
        let bob = Task::waiting(&world, "bob");
        let earlier = permit();
        drop(lease);
        let (heir, permit) =
            outcomes.race_two(move || bob.granted().token(), world.after_growth(permit));
        assert!(earlier < heir.min(permit) && heir != permit);
        assert!(world.take(1).token() > heir.max(permit));
        outcomes.reach(if heir < permit { "heir first" } else { "permit first" });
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
fn a_grant_on_a_later_level_against_the_scan() {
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
