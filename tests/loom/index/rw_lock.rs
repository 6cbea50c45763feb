//! Models of `KeyedRwLock`: readers and writers in the index, and their adoption by the permit table.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use leasehold::lock::{ReadGuard, WriteGuard};
use leasehold::{KeyedRwLock, fence_hazard_pointers};
use loom::cell::UnsafeCell;

use super::returns::{Course, DOWN_AND_UP, NEW_GROWTH, RETURN, Step};
use crate::support::{Racer, explore};

/// Loom reports any two accesses to the value that the lock does not order. It is the token of the last writer.
#[derive(Clone)]
struct World(Rc<(KeyedRwLock<u64>, UnsafeCell<u64>)>);

impl World {
    fn new() -> Self {
        let lock = KeyedRwLock::new();
        // The first use allocates, behind a lock that loom does not see. The first grant of the permit table sets a timer,
        // whose fence would hide a missing ordering.
        let (first, mut second) = (lock.try_write(1), lock.write(1));
        assert!(poll(&mut second).is_pending());
        drop(first);
        assert!(poll(&mut second).is_ready());
        drop(second);
        Self(Rc::new((lock, UnsafeCell::new(0))))
    }

    fn lock(&self) -> &KeyedRwLock<u64> {
        &self.0.0
    }

    fn read(&self, _: &ReadGuard<u64>) {
        self.0.1.with(|_| ());
    }

    fn write(&self, guard: &WriteGuard<u64>) {
        // SAFETY: loom checks the access.
        let earlier = self.0.1.with_mut(|last| unsafe { last.replace(guard.token().get()) });
        assert!(guard.token().get() > earlier, "tokens rise");
    }

    fn try_read(&self) -> Racer<bool> {
        let world = self.clone();
        Box::new(move || world.lock().try_read(1).inspect(|it| world.read(it)).is_some())
    }

    fn try_write(&self) -> Racer<bool> {
        let world = self.clone();
        Box::new(move || world.lock().try_write(1).inspect(|it| world.write(it)).is_some())
    }

    fn run(&self, steps: &[Step]) {
        for step in steps {
            match step {
                Step::Grow => self.lock().grow_index(),
                Step::Return => self.lock().return_index(),
                Step::Other => drop(self.lock().try_write(2).unwrap()),
            }
        }
    }

    fn assert_free(&self) {
        assert!(self.try_write()() && !self.lock().is_locked(1));
    }
}

fn poll<F: Future + Unpin>(request: &mut F) -> Poll<F::Output> {
    Pin::new(request).poll(&mut Context::from_waker(Waker::noop()))
}

/// Covers the veto, and an adoption that races with the release. One of the two is always granted.
#[test]
fn a_reader_against_a_writer() {
    explore(3, &["[true, true]", "[true, false]", "[false, true]"], |outcomes| {
        let world = World::new();
        outcomes.reach(format!("{:?}", outcomes.race([world.try_read(), world.try_write()])));
        world.assert_free();
    });
}

#[test]
fn two_readers_get_different_tokens() {
    explore(3, &["both"], |outcomes| {
        let world = World::new();
        let reader = |world: World| Box::new(move || world.lock().try_read(1).unwrap()) as Racer<_>;
        let [first, second] = outcomes.race::<leasehold::lock::ReadGuard<u64>, 2>([
            reader(world.clone()),
            reader(world.clone()),
        ]);
        assert_ne!(first.token(), second.token());
        assert!(!world.try_write()());
        drop((first, second));
        world.assert_free();
        outcomes.reach("both");
    });
}

/// The release or the waiter's own request grants it, whichever comes second.
#[test]
fn a_release_against_the_adoption_by_a_waiter() {
    explore(3, &["at once", "queued"], |outcomes| {
        let world = World::new();
        let (writer, other) = (world.lock().write(1).wait(), world.clone());
        let releaser = loom::thread::spawn(move || other.write(&writer));
        let mut request = world.lock().read(1);
        let at_once = poll(&mut request).map(|it| world.read(&it)).is_ready();
        releaser.join().unwrap();
        assert!(at_once || poll(&mut request).map(|it| world.read(&it)).is_ready());
        world.assert_free();
        outcomes.reach(if at_once { "at once" } else { "queued" });
    });
}

#[test]
fn a_downgrade_against_the_adoption_by_a_reader() {
    explore(3, &["at once", "queued"], |outcomes| {
        let world = World::new();
        let (writer, other) = (world.lock().write(1).wait(), world.clone());
        let downgrade = loom::thread::spawn(move || {
            other.write(&writer);
            writer.downgrade()
        });
        let mut request = world.lock().read(1);
        let at_once = poll(&mut request).map(|it| world.read(&it)).is_ready();
        let reader = downgrade.join().unwrap();
        assert!(at_once || poll(&mut request).map(|it| world.read(&it)).is_ready());
        assert!(!world.try_write()());
        drop(reader);
        world.assert_free();
        outcomes.reach(if at_once { "at once" } else { "queued" });
    });
}

/// A reader enters the index as soon as the cell allows it, and the next writer must wait for it.
#[test]
fn the_downgrade_of_an_adopted_writer_against_a_reader_and_a_writer() {
    explore(3, &["read", "rejected"], |outcomes| {
        let world = World::new();
        let writer = world.lock().write(1).wait();
        assert!(!world.try_read()());
        let downgrade = loom::thread::spawn(move || writer.downgrade());
        let (reader, mut next) = (world.lock().try_read(1), world.lock().write(1));
        assert!(poll(&mut next).is_pending());
        drop(downgrade.join().unwrap());
        assert_eq!(poll(&mut next).is_pending(), reader.is_some());
        outcomes.reach(if reader.is_some() { "read" } else { "rejected" });
        drop((reader, next));
        world.assert_free();
    });
}

/// Each reader takes the other cell before the last one leaves, so the key is locked throughout.
#[test]
fn a_query_against_readers_that_change_cells() {
    explore(2, &["locked"], |outcomes| {
        let world = World::new();
        let (mut reader, other) = (world.lock().read(1).wait(), world.clone());
        let relay = loom::thread::spawn(move || {
            (0..2).for_each(|_| reader = other.lock().read(1).wait());
            reader
        });
        assert!(world.lock().is_locked(1));
        drop(relay.join().unwrap());
        world.assert_free();
        outcomes.reach("locked");
    });
}

const GROWTH: Course = Course { before: &[], during: &[Step::Grow] };

/// Races a request with a course and a second request, of which one is a reader.
fn race_across_levels(
    course: Course,
    first: fn(&World) -> Racer<bool>,
    second: fn(&World) -> Racer<bool>,
) {
    explore(2, &["[true, true]", "[true, false]", "[false, true]"], move |outcomes| {
        let world = World::new();
        world.run(course.before);
        let other = world.clone();
        let second = second(&world);
        let change_level = Box::new(move || {
            other.run(course.during);
            second()
        });
        outcomes.reach(format!("{:?}", outcomes.race([first(&world), change_level])));
        world.assert_free();
    });
}

#[test]
fn a_reader_against_a_growth_and_a_writer() {
    race_across_levels(GROWTH, World::try_read, World::try_write);
}

#[test]
fn a_writer_against_a_growth_and_a_reader() {
    race_across_levels(GROWTH, World::try_write, World::try_read);
}

#[test]
fn a_reader_and_a_writer_across_a_return() {
    race_across_levels(RETURN, World::try_read, World::try_write);
    race_across_levels(RETURN, World::try_write, World::try_read);
}

#[test]
fn a_reader_and_a_writer_across_a_new_growth() {
    race_across_levels(NEW_GROWTH, World::try_read, World::try_write);
    race_across_levels(NEW_GROWTH, World::try_write, World::try_read);
}

/// A reader passes the reader that stays above. A writer must still find each of them.
#[test]
fn two_readers_across_a_return_and_a_new_growth() {
    explore(2, &["both"], |outcomes| {
        let world = World::new();
        world.run(DOWN_AND_UP.before);
        let first = world.lock().try_read(1).unwrap();
        let reader = world.clone();
        let other = world.clone();
        let read = move || reader.lock().try_read(1).unwrap();
        let (second, ()) = outcomes.race_two(read, move || other.run(DOWN_AND_UP.during));
        for guard in [first, second] {
            assert!(!world.try_write()());
            drop(guard);
        }
        world.assert_free();
        outcomes.reach("both");
    });
}

/// A reader ignores the reader on the older level, and must not mark its class as drained.
#[test]
fn two_readers_on_different_levels() {
    explore(2, &["both"], |outcomes| {
        let world = World::new();
        let reader = world.clone();
        let grower = world.clone();
        let grow = move || {
            grower.lock().grow_index();
            grower.lock().try_read(1).unwrap().token()
        };
        let (first, second) = outcomes.race_two(move || reader.lock().try_read(1).unwrap(), grow);
        assert_ne!(first.token(), second);
        assert!(!world.try_write()());
        drop(first);
        world.assert_free();
        outcomes.reach("both");
    });
}

/// The lock has its own path to a cell, which must also announce its claim before the lines are purged.
#[test]
fn a_reader_against_a_shrink() {
    fence_hazard_pointers();
    explore(3, &["found"], |outcomes| {
        let world = World::new();
        world.lock().grow_index();
        let reader = world.clone();
        let shrinker = world.clone();
        let read = move || reader.lock().try_read(1).unwrap();
        let (_guard, ()) = outcomes.race_two(read, move || shrinker.lock().shrink_to_fit());
        assert!(!world.try_write()());
        world.lock().grow_index();
        assert!(!world.try_write()());
        outcomes.reach("found");
    });
}
