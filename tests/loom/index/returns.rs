//! Models of an index that returns to its first level, and grows again.

use std::time::Duration;

use self::Step::{Grow, Other, Return};
use super::queues::Task;
use super::{LONGEST, RECLAIMED, TERM, TICK, World};
use crate::support::{Racer, explore};

#[derive(Clone, Copy)]
pub(super) enum Step {
    Grow,
    Return,
    /// Grants and releases another key. On the top it marks what has drained, and on the first level it rechecks the marks.
    Other,
}

/// The steps before a race, and those during it.
#[derive(Clone, Copy)]
pub(super) struct Course {
    pub(super) before: &'static [Step],
    pub(super) during: &'static [Step],
}

pub(super) const RETURN: Course = Course { before: &[Grow], during: &[Return, Other] };
/// The top has stale marks, by which every class has drained.
pub(super) const NEW_GROWTH: Course =
    Course { before: &[Grow, Other, Return, Other], during: &[Grow] };
/// In these two, a paused request finds its level active again (ABA).
pub(super) const DOWN_AND_UP: Course =
    Course { before: &[Grow, Other], during: &[Return, Other, Grow] };
const UP_AND_DOWN: Course =
    Course { before: &[Grow, Return, Other], during: &[Grow, Other, Grow, Return, Other] };

impl World {
    fn after(steps: &[Step]) -> Self {
        let world = Self::new();
        world.run(steps);
        world
    }

    fn run(&self, steps: &[Step]) {
        for step in steps {
            match step {
                Grow => self.leases.grow_index(),
                Return => self.leases.return_index(),
                Other => drop(self.take(2)),
            }
        }
    }

    /// Returns a racer that takes some steps, and then continues as another.
    fn after_steps<T>(
        &self,
        steps: &'static [Step],
        then: impl FnOnce() -> T + 'static,
    ) -> Racer<T> {
        let world = self.clone();
        Box::new(move || {
            world.run(steps);
            then()
        })
    }

    pub(super) fn assert_held(&self) {
        assert!(!self.attempt()(), "key 1 was granted twice");
        assert!(!self.attempt_in_table()(), "key 1 was granted twice, in the table");
    }
}

/// Races a request with a course. Its lease must be found afterwards.
fn stays_found(course: Course, term: Duration) {
    explore(2, &["found"], move |outcomes| {
        let world = World::after(course.before);
        let bob = world.leases.holder("bob", term);
        let request = move || bob.acquire(1).wait().unwrap();
        let (_lease, ()) = outcomes.race_two(request, world.after_steps(course.during, || ()));
        world.assert_held();
        outcomes.reach("found");
    });
}

#[test]
fn a_cell_against_a_return() {
    stays_found(RETURN, TERM);
}

#[test]
fn a_count_against_a_return() {
    stays_found(RETURN, LONGEST);
}

#[test]
fn a_cell_against_a_return_and_a_growth() {
    stays_found(DOWN_AND_UP, TERM);
}

#[test]
fn a_count_against_a_return_and_a_growth() {
    stays_found(DOWN_AND_UP, LONGEST);
}

#[test]
fn a_cell_against_two_growths_and_a_return() {
    stays_found(UP_AND_DOWN, TERM);
}

#[test]
fn a_count_against_two_growths_and_a_return() {
    stays_found(UP_AND_DOWN, LONGEST);
}

/// Races an attempt with a course and a second attempt. They must see each other's work, and get rising tokens.
fn take_turns(course: Course, [first, second]: [fn(&World) -> Racer<bool>; 2]) {
    explore(2, &["one", "both"], move |outcomes| {
        let world = World::after(course.before);
        let granted =
            outcomes.race([first(&world), world.after_steps(course.during, second(&world))]);
        assert_ne!(granted, [false; 2]);
        world.work(world.take(1));
        outcomes.reach(if granted == [true; 2] { "both" } else { "one" });
    });
}

#[test]
fn two_grants_across_a_return() {
    take_turns(RETURN, [World::attempt; 2]);
}

#[test]
fn two_grants_across_a_new_growth() {
    take_turns(NEW_GROWTH, [World::attempt; 2]);
}

#[test]
fn a_grant_and_a_request_for_the_table_across_a_return() {
    take_turns(RETURN, [World::attempt, World::attempt_in_table]);
    take_turns(RETURN, [World::attempt_in_table, World::attempt]);
}

#[test]
fn a_grant_and_a_request_for_the_table_across_a_new_growth() {
    take_turns(NEW_GROWTH, [World::attempt, World::attempt_in_table]);
    take_turns(NEW_GROWTH, [World::attempt_in_table, World::attempt]);
}

/// The marks must be visible as soon as the first level is active.
#[test]
fn requests_for_a_held_key_against_a_return() {
    for attempt in [World::attempt, World::attempt_in_table] {
        explore(2, &["rejected"], move |outcomes| {
            let world = World::after(&[Grow]);
            let _lease = world.take(1);
            let (is_granted, ()) =
                outcomes.race_two(attempt(&world), world.after_steps(&[Return], || ()));
            assert!(!is_granted);
            // A count that ends must leave the marks.
            world.assert_held();
            outcomes.reach("rejected");
        });
    }
}

/// A recheck stalls while the index grows, grants the key and returns again. It must not clear that key's mark.
fn stale_recheck(growths: &'static [Step]) {
    explore(2, &["found"], move |outcomes| {
        let world = World::after(&[Grow, Return]);
        let other = world.clone();
        let cycle = world.after_steps(growths, move || {
            let lease = other.take(1);
            other.run(&[Return]);
            lease
        });
        let ((), _lease) = outcomes.race_two(world.after_steps(&[Other], || ()), cycle);
        world.assert_held();
        outcomes.reach("found");
    });
}

#[test]
fn a_recheck_against_a_grant_above_and_a_return() {
    stale_recheck(&[Grow]);
}

#[test]
fn a_recheck_against_a_new_top_and_a_return() {
    stale_recheck(&[Grow, Grow]);
}

/// A request that finds no mark never reads the upper cell, and must still see the work of its lease.
#[test]
fn a_request_against_a_release_above_and_a_recheck() {
    explore(2, &["granted", "rejected"], |outcomes| {
        let world = World::after(&[Grow]);
        let lease = world.take(1);
        world.run(&[Return]);
        let other = world.clone();
        let release = move || {
            other.work(lease);
            other.take(2)
        };
        let (_rechecker, is_granted) = outcomes.race_two(release, world.attempt());
        outcomes.reach(if is_granted { "granted" } else { "rejected" });
    });
}

/// The queue stays with its cell, and a request on another level never passes it.
fn hand_over(course: Course) {
    explore(2, &["queued", "granted"], move |outcomes| {
        let world = World::after(course.before);
        let lease = world.take(1);
        let bob = Task::waiting(&world, "bob");
        let worker = world.clone();
        let hand_over = move || {
            worker.work(lease);
            worker.work(bob.granted());
        };
        let mut cid = Task::new(world.holder("cid").acquire(1));
        let request = world.after_steps(course.during, move || (cid.run(), cid));
        let ((), (early, cid)) = outcomes.race_two(hand_over, request);
        outcomes.reach(if early.is_some() { "granted" } else { "queued" });
        world.work(early.map_or_else(|| cid.granted(), Result::unwrap));
    });
}

#[test]
fn a_hand_over_against_a_return() {
    hand_over(RETURN);
}

#[test]
fn a_hand_over_against_a_new_growth() {
    hand_over(NEW_GROWTH);
}

/// Races a grant with a course and a scan. A later scan must reclaim the lease, on whichever level it is.
fn is_reclaimed(course: Course) {
    explore(2, &["reclaimed"], move |outcomes| {
        let world = World::after(course.before);
        world.make_scan_due(11 * TICK);
        let (_hung, ()) =
            outcomes.race_two(world.grab(), world.after_steps(course.during, world.sweeper()));
        world.clock.advance(RECLAIMED);
        world.sweeper()();
        assert_eq!(world.leases.stats().expirations, 1);
        outcomes.reach("reclaimed");
    });
}

#[test]
fn a_grant_against_a_return_and_the_scan() {
    is_reclaimed(RETURN);
}

#[test]
fn a_grant_against_a_new_growth_and_the_scan() {
    is_reclaimed(NEW_GROWTH);
}

/// The sweeper or the successor ends the lease, but not both.
#[test]
fn an_expiry_above_against_a_successor() {
    for course in [RETURN, DOWN_AND_UP] {
        explore(2, &["replaced"], move |outcomes| {
            let world = World::after(course.before);
            let hung = world.take(1);
            world.clock.advance(RECLAIMED);
            let ((), successor) =
                outcomes.race_two(world.sweeper(), world.after_steps(course.during, world.grab()));
            assert!(successor.as_ref().unwrap().token() > hung.token());
            assert_eq!(world.leases.stats().expirations, 1);
            world.assert_held();
            outcomes.reach("replaced");
        });
    }
}

/// A grant on the top can come between the marks of a return and its change of the level. No recheck may come there.
#[test]
fn a_recheck_and_a_grant_above_against_a_return() {
    explore(2, &["found"], |outcomes| {
        let world = World::after(&[Grow, Return]);
        let grant = world.after_steps(&[Other, Grow], world.grab());
        let (_lease, ()) = outcomes.race_two(grant, world.after_steps(&[Return], || ()));
        world.assert_held();
        outcomes.reach("found");
    });
}

/// A lease stays on each of three levels in turn, while the index moves between the first level and the top.
#[test]
fn a_lookup_against_returns_and_growths() {
    for level in 0..3 {
        explore(2, &["found"], move |outcomes| {
            let (before, after) = [Grow; 2].split_at(level);
            let world = World::after(before);
            let _lease = world.take(1);
            world.run(after);
            let leases = world.leases.clone();
            let course = world.after_steps(&[Return, Other, Grow, Other], || ());
            let (owner, ()) = outcomes.race_two(move || leases.owner(1).wait(), course);
            assert_eq!(owner.unwrap().as_deref(), Some("ann"));
            world.assert_held();
            outcomes.reach("found");
        });
    }
}
