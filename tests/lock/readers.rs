//! Readers and writers: in the index, adopted by the permit table, and granted there.

use std::cell::Cell;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Wake, Waker};
use std::thread;

use leasehold::lock::WriteGuard;
use leasehold::{Fenced, KeyedRwLock};

use super::fickle::{Fickle, IS_EQUAL};
use super::odd;
use crate::support::Task;
use crate::support::keys::{Odd, Op, has_acted, meanwhile, planned_panic};
use crate::support::panics::for_each_panic;
use crate::support::threads::spawn_in;

/// Returns the writer of key 1. One that `has_waited` was granted by the permit table.
fn writer(lock: &KeyedRwLock<Odd>, has_waited: bool) -> WriteGuard<Odd> {
    let earlier = has_waited.then(|| lock.write(odd(1)).wait());
    let mut request = Task::new(lock.write(odd(1)));
    let at_once = request.poll();
    drop(earlier);
    at_once.or_else(|| request.run()).unwrap()
}

#[test]
fn a_downgrade_admits_the_readers_before_the_next_writer() {
    for has_waited in [false, true] {
        let lock = KeyedRwLock::<Odd>::new();
        let first = writer(&lock, has_waited);
        let mut early = [(); 2].map(|()| Task::waiting(lock.read(odd(1))));
        let mut second = Task::waiting(lock.write(odd(1)));
        let mut late = Task::waiting(lock.read(odd(1)));

        let first = first.downgrade();
        drop(early.each_mut().map(|it| it.run().expect("it was woken")));
        assert!(second.poll().is_none() && late.poll().is_none());
        assert!(lock.try_read(odd(1)).is_none() && lock.is_locked(odd(1)));
        drop(first);
        let second = second.run().unwrap();
        assert!(late.poll().is_none());
        drop((second, late.cancel()));
        assert!(lock.is_empty() && !lock.is_locked(odd(1)));
    }
}

#[test]
fn a_downgraded_guard_excludes_writers_and_passes_its_own_fence() {
    for has_waited in [false, true] {
        let (lock, value) = (KeyedRwLock::<Odd>::new(), Fenced::new(0));
        let guard = writer(&lock, has_waited);
        value.write(guard.token(), |it| *it = 7).unwrap();
        let guard = guard.downgrade();
        let (token, other) = (guard.token(), lock.try_read(odd(1)).unwrap());
        assert_eq!(value.read_shared(token, |it| *it), Ok(7));
        drop(other);
        assert!(lock.try_write(odd(1)).is_none());
        drop(guard);
        value.write(lock.try_write(odd(1)).unwrap().token(), |it| *it = 8).unwrap();
        assert!(value.read_shared(token, |it| *it).is_err());
    }
}

/// At most seven readers fit into a line of the index, and the others use the permit table.
#[test]
fn a_writer_waits_for_every_reader_wherever_it_is() {
    const READERS: usize = 10;
    for last in 0..READERS {
        let lock = KeyedRwLock::<Odd>::new();
        let mut readers = Vec::from_iter((0..READERS).map(|_| lock.read(odd(1)).wait()));
        assert_eq!(readers.iter().map(|it| it.token()).collect::<HashSet<_>>().len(), READERS);
        let (mut writer, last) = (Task::waiting(lock.write(odd(1))), readers.remove(last));
        drop(readers);
        assert!(writer.poll().is_none() && lock.is_locked(odd(1)));
        drop(last);
        assert!(writer.run().is_some());
    }
}

#[test]
fn keys_that_overflow_the_index_stay_locked() {
    let lock = KeyedRwLock::<u64>::new();
    let guards = lock.write_all(0..6_000).wait();
    for (key, guard) in (0..).zip(guards) {
        assert!(lock.is_locked(key) && lock.try_read(key).is_none());
        let _reader = guard.downgrade();
        assert!(lock.try_read(key).is_some() && lock.try_write(key).is_none());
    }
    assert!(lock.is_empty());
}

#[test]
fn a_key_that_panics_in_an_adoption_stays_usable() {
    for_each_panic(|trial| {
        let (lock, key) = (KeyedRwLock::<Odd>::new(), || trial.key(1));
        let first = trial.run(|| lock.write(key()).wait().downgrade());
        let second = trial.run(|| lock.read(key()).wait());
        let is_read = first.is_some() || second.is_some();
        let writer = trial.run(|| lock.try_write(key()));
        assert!(writer.as_ref().is_none_or(|it| it.is_none() == is_read));
        trial.run(|| lock.is_locked(key()));
        trial.run(|| drop(first));
        trial.run(|| drop(second));
        trial.run(|| drop(writer));
        assert!(lock.try_write(key()).is_some() && lock.is_empty());
    });
}

#[test]
fn a_key_that_panics_behind_an_adopted_writer_loses_no_wake_up() {
    for_each_panic(|trial| {
        let (lock, key) = (KeyedRwLock::<Odd>::new(), || trial.key(1));
        let first = lock.write(key()).wait();
        let mut reader = Task::new(async { lock.read(key()).await });
        let mut writer = Task::new(async { lock.write(key()).await });
        let reads = trial.run(|| assert!(reader.poll().is_none())).is_some();
        let writes = trial.run(|| assert!(writer.poll().is_none())).is_some();
        let first = trial.run(|| first.downgrade());
        let second = reads.then(|| trial.run(|| reader.run().expect("it was woken")));
        assert!(writer.run().is_none() && lock.try_write(key()).is_none());
        trial.run(|| drop(first));
        trial.run(|| drop(second));
        if writes {
            trial.run(|| drop(writer.run().expect("it was woken")));
        }
        drop((reader, writer));
        assert!(lock.try_write(key()).is_some() && lock.is_empty());
    });
}

#[test]
fn a_waker_that_panics_stops_neither_a_downgrade_nor_a_release() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            planned_panic()
        }
    }
    for downgrades in [false, true] {
        let lock = KeyedRwLock::<Odd>::new();
        let (first, mut broken) = (writer(&lock, false), Task::new(lock.read(odd(1))));
        assert!(broken.poll_with(&Waker::from(Arc::new(Panics))).is_none());
        let mut behind = Task::waiting(lock.read(odd(1)));
        let first = downgrades.then(move || first.downgrade());
        assert!(behind.run().is_some() && broken.poll().is_some());
        drop(first);
        assert!(lock.try_write(odd(1)).is_some() && lock.is_empty());
    }
}

/// An adoption compares the keys, checks the writer's state, clones the key for a new pool, and only then marks the writer.
#[test]
fn a_writer_can_leave_or_downgrade_during_its_adoption() {
    for (op, downgrades) in [Op::Eq, Op::Clone].into_iter().flat_map(|op| [(op, false), (op, true)])
    {
        let (lock, kept) = (KeyedRwLock::<Odd>::new(), std::rc::Rc::new(Cell::new(None)));
        let (first, keep) = (writer(&lock, false), kept.clone());
        meanwhile(op, move || keep.set(downgrades.then(move || first.downgrade())));
        assert!(lock.try_read(odd(1)).is_some() && has_acted());
        assert_eq!(lock.try_write(odd(1)).is_none(), downgrades);
        drop(kept);
        assert!(lock.try_write(odd(1)).is_some() && lock.is_empty());
    }
}

/// The second writer misses the first. The third finds both, and the pool has room for only one.
#[test]
fn an_inconsistent_key_harms_no_other_request() {
    let lock = KeyedRwLock::<Fickle>::new();
    let first = lock.write(Fickle).wait();
    IS_EQUAL.set(false);
    let second = lock.try_write(Fickle).unwrap();
    let mut third = Task::waiting(lock.write(Fickle));
    drop(first);
    assert!(third.poll().is_none());
    drop(second);
    assert!(third.run().is_some() && lock.is_empty() && lock.try_write(Fickle).is_some());
}

#[test]
fn readers_never_see_half_a_write() {
    let (lock, values) = (&KeyedRwLock::<u64>::new(), &[0, 0].map(AtomicU64::new));
    thread::scope(|scope| {
        for seed in 0..4 {
            spawn_in(scope, move || {
                let mut rng = fastrand::Rng::with_seed(seed);
                for round in 0..3_000 {
                    let (key, yields) = (round % 2, rng.u8(..32) == 0);
                    let (value, pause) = (&values[key as usize], || yields.then(thread::yield_now));
                    let (_reader, seen) = if round % 3 == 0 {
                        let writer = lock.write(key).wait();
                        let seen = value.load(Relaxed);
                        value.store(seen + 1, Relaxed);
                        pause();
                        value.store(seen + 2, Relaxed);
                        (writer.downgrade(), seen + 2)
                    } else {
                        (lock.read(key).wait(), value.load(Relaxed))
                    };
                    pause();
                    assert!(seen % 2 == 0 && value.load(Relaxed) == seen && lock.is_locked(key));
                }
            });
        }
    });
    assert_eq!(values.each_ref().map(|it| it.load(Relaxed)), [4_000; 2]);
}

#[test]
fn a_string_key_is_dropped_with_its_last_guard() {
    let lock = KeyedRwLock::<Arc<str>>::new();
    let key = Arc::<str>::from("table");
    let writer = lock.write(key.clone()).wait();
    let mut reader = Task::waiting(lock.read(key.clone()));
    drop(writer);
    drop(reader.run().unwrap());
    assert_eq!(Arc::strong_count(&key), 1);
}

#[test]
fn a_writer_wakes_a_crowd_of_readers_in_their_order() {
    struct Numbered(u64, Arc<AtomicU64>);
    impl Wake for Numbered {
        fn wake(self: Arc<Self>) {
            _ = self.1.compare_exchange(self.0, self.0 + 1, Relaxed, Relaxed);
        }
    }
    let lock = KeyedRwLock::<u64>::new();
    let writer = lock.write(1).wait();
    let woken_in_order = Arc::new(AtomicU64::new(0));
    let mut readers = Vec::from_iter((0..3_000).map(|_| Task::waiting(lock.read(1))));
    for (number, reader) in (0..).zip(&mut readers) {
        let waker = Arc::new(Numbered(number, woken_in_order.clone())).into();
        assert!(reader.poll_with(&waker).is_none());
    }
    drop(writer);
    assert_eq!(woken_in_order.load(Relaxed), 3_000);
    assert!(readers.iter().all(|reader| !reader.is_woken()));
}
