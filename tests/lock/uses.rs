//! Locks that real programs need, each without a map of mutexes.

use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use leasehold::lock::{Guard, Report};
use leasehold::{KeyedLock, KeyedRwLock};

use super::{SECOND, Time, odd};
use crate::support::Task;
use crate::support::channel::channel;
use crate::support::keys::{Census, Odd, Op};

/// A chat server serialises the events of each room, skips a busy room in maintenance, and shows how many are busy.
#[test]
fn a_static_lock_per_room() {
    static ROOMS: KeyedLock<Odd> = KeyedLock::new();

    let event = pollster::block_on(ROOMS.lock(odd(2)));
    let idle: Vec<Guard<Odd>> = (1..=3).filter_map(|room| ROOMS.try_lock(odd(room))).collect();
    assert!(idle.iter().map(|room| room.key().id).eq([1, 3]));
    drop(idle);
    assert_eq!((ROOMS.len(), event.key().id), (1, 2));
}

/// A database procedure reads a schema and alters one of its tables.
#[test]
fn readers_and_writers_over_several_keys() {
    let (objects, schema) = (KeyedRwLock::<Odd>::new(), 0);
    let alter =
        async |table: u64| (objects.read(odd(schema)).await, objects.write(odd(table)).await);

    let both = [1, 2].map(|table| Task::new(alter(table)).poll().unwrap());
    let mut drop_schema = Task::waiting(objects.write_all([schema, 1, 2].map(odd)));
    let mut later = Task::waiting(alter(3));
    drop(both);
    assert!(later.run().is_none());
    assert_eq!(drop_schema.run().unwrap().len(), 3);
    assert!(later.run().is_some());
}

/// A storage controller locks tenants through a helper, and wants to know which operation holds one for long.
#[test]
fn a_slow_operation_is_named_through_a_wrapper() {
    #[track_caller]
    fn exclusive(tenants: &KeyedRwLock<Odd>, tenant: u64) -> impl Future<Output: Sized> {
        tenants.write(odd(tenant))
    }
    let (time, (log, lines)) = (Time::new(), channel());
    let log = move |report: &Report<Odd>| _ = log.send(report.site.line());
    let tenants =
        KeyedRwLock::new().warn_after(SECOND * 4).on_report_with(log).clock_of(&time.leases);

    let (_split, line) = (pollster::block_on(exclusive(&tenants, 7)), line!());
    time.pass(5);
    assert_eq!(lines.try_recv(), Ok(line));
}

/// A server that is draining polls `is_empty`, which must not count the keys.
#[test]
fn is_empty_touches_no_key() {
    let lock = KeyedLock::<Odd>::new();
    let census = Census::new();
    let mut guards = Vec::from_iter((0..200).map(|id| lock.try_lock(Odd::new(id, &census))));
    census.plan(|op, _| assert_eq!(op, Op::Drop));
    assert!(!lock.is_empty());
    census.unplan();
    while !guards.is_empty() {
        assert!(!lock.is_empty());
        guards.remove(0);
    }
    assert!(lock.is_empty());
}

/// A gateway locks the paths that its clients name. These differ only in the lengths of their segments.
#[test]
fn paths_that_a_client_has_chosen() {
    let path = |number: u32| (0..12).map(move |at| ["", "\0"][(number >> at & 1) as usize]);
    let paths = (0..1 << 12).filter(|number: &u32| number.count_ones() == 6);
    // Each lock has its own seed.
    for _ in 0..8 {
        let lock = KeyedLock::<Vec<&str>>::new();
        let guards =
            Vec::from_iter(paths.clone().map(|it| lock.lock(Vec::from_iter(path(it))).wait()));
        assert_eq!(lock.len(), guards.len());
    }
}

/// Its `Hash` ignores what tells it from others.
#[derive(Clone, PartialEq, Eq)]
struct Unhashed(u64);

impl Hash for Unhashed {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[test]
fn readers_and_writers_of_keys_that_all_collide() {
    let lock = KeyedRwLock::<Unhashed>::new();
    let writers = Vec::from_iter((0..500).map(|key| lock.write(Unhashed(key)).wait()));
    assert!((0..500).all(|key| lock.try_read(Unhashed(key)).is_none()));
    drop(writers);
    assert!(lock.is_empty());
}

#[test]
fn a_lock_that_rejects_a_colliding_key_keeps_the_others() {
    let lock = KeyedLock::<Unhashed>::new();
    let mut guards = Vec::new();
    let lock_many = || (0..500).for_each(|key| guards.push(lock.lock(Unhashed(key)).wait()));
    let panic = catch_unwind(AssertUnwindSafe(lock_many)).unwrap_err();
    assert!(panic.downcast_ref::<String>().unwrap().contains("check the `Hash` of the key type"));
    assert_eq!(lock.len(), guards.len());
    assert!(guards.iter().all(|guard| lock.try_lock(guard.key().clone()).is_none()));
    drop(guards);
    assert!((0..500).all(|key| lock.try_lock(Unhashed(key)).is_some()));
}
