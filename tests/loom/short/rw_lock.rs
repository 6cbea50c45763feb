//! Models of `KeyedRwLock`: readers and writers in the index, and their adoption by the permit table.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use leasehold::KeyedRwLock;
use leasehold::lock::{ReadGuard, WriteGuard};
use loom::cell::UnsafeCell;

use crate::support::{Racer, explore};

/// Loom reports any two accesses to the value that the lock does not order. It is the token of the last writer.
#[derive(Clone)]
struct World(Rc<(KeyedRwLock<u64>, UnsafeCell<u64>)>);

impl World {
    fn new() -> Self {
        let lock = KeyedRwLock::new();
        // The first use allocates, behind a lock that loom does not see.
        drop(lock.try_write(1));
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

/// A reader enters the index as soon as the cell allows it, and a writer then has both adopted.
#[test]
fn the_downgrade_of_an_adopted_writer_against_a_reader_and_a_writer() {
    explore(2, &["read", "rejected"], |outcomes| {
        let world = World::new();
        let (writer, other) = (world.lock().write(1).wait(), world.clone());
        assert!(!world.try_read()());
        let (first, second) = outcomes.race_two(
            move || writer.downgrade(),
            move || {
                let reader = other.lock().try_read(1);
                assert!(!other.try_write()());
                reader
            },
        );
        outcomes.reach(if second.is_some() { "read" } else { "rejected" });
        drop((first, second));
        world.assert_free();
    });
}
