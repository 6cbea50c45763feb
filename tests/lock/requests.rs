//! Limits, and requests for several keys.

use std::time::Duration;
use std::{io, thread};

use leasehold::lock::LockError;
use leasehold::{KeyedLock, KeyedRwLock};

use super::{SECOND, Time, odd};
use crate::support::Task;
use crate::support::keys::Odd;
use crate::support::threads::spawn_in;

#[test]
fn a_thread_times_out_by_the_system_clock() {
    let (lock, tables) = (KeyedLock::<Odd>::new(), KeyedRwLock::<Odd>::new());
    let (_held, _read) = (lock.lock(odd(2)).wait(), tables.read(odd(2)).wait());
    for limit in [Duration::ZERO, SECOND / 500] {
        assert_eq!(lock.lock(odd(2)).timeout(limit).wait().unwrap_err(), LockError::TimedOut);
        assert_eq!(
            lock.lock_all([1, 2].map(odd)).timeout(limit).wait().unwrap_err(),
            LockError::TimedOut
        );
        assert_eq!(
            tables.write_all([2, 1].map(odd)).timeout(limit).wait().unwrap_err(),
            LockError::TimedOut
        );
        assert_eq!(tables.read_all([2, 1].map(odd)).timeout(limit).wait().unwrap().len(), 2);
        assert_eq!((lock.len(), tables.len()), (1, 1));
    }
}

#[test]
fn a_task_times_out_without_a_runtime() {
    let lock = KeyedLock::<Odd>::new();
    let _held = lock.lock(odd(1)).wait();
    let error = pollster::block_on(lock.lock(odd(1)).timeout(SECOND / 500)).unwrap_err();
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::TimedOut);
}

#[test]
fn a_timeout_may_be_set_after_the_first_poll() {
    let tables = KeyedRwLock::<Odd>::new();
    let _held = tables.write(odd(1)).wait();
    for limit in [Duration::ZERO, SECOND / 500] {
        let mut request = tables.read(odd(1));
        drop(Task::waiting(&mut request));
        assert_eq!(request.timeout(limit).wait().unwrap_err(), LockError::TimedOut);
    }
}

#[test]
fn one_timeout_covers_all_keys_and_unlocks_them_while_the_future_lives() {
    let time = Time::new();
    let lock = KeyedLock::<Odd>::new().clock_of(&time.leases);
    let (one, _three) = (lock.lock(odd(1)).wait(), lock.lock(odd(3)).wait());
    let mut request = lock.lock_all([3, 2, 1].map(odd)).timeout(SECOND * 10);
    let mut task = Task::waiting(&mut request);
    time.pass(9);
    drop(one);
    assert!(task.run().is_none() && lock.len() == 3);
    time.pass(2);
    assert_eq!(task.run().unwrap().unwrap_err(), LockError::TimedOut);
    assert_eq!(lock.len(), 1);
}

#[test]
fn several_keys_are_sorted_and_distinct_at_every_length() {
    let lock = KeyedLock::<u64>::new();
    let cases: [(&[u64], &[u64]); 6] = [
        (&[4], &[4]),
        (&[4, 4], &[4]),
        (&[4, 5], &[4, 5]),
        (&[5, 4], &[4, 5]),
        (&[4, 4, 4], &[4]),
        (&[6, 4, 5, 4], &[4, 5, 6]),
    ];
    for (keys, sorted) in cases {
        assert!(lock.try_lock(4).is_some());
        let guards = lock.lock_all(keys).timeout(Duration::ZERO).wait().unwrap();
        assert_eq!(Vec::from_iter(guards.iter().map(|it| *it.key())), sorted);
    }
}

#[test]
fn requests_for_several_keys_do_not_deadlock() {
    let lock = &KeyedLock::<u64>::new();
    assert!(lock.lock_all([0_u64; 0]).wait().is_empty());
    thread::scope(|scope| {
        for keys in [[1, 2, 3], [3, 2, 1], [2, 3, 2]] {
            spawn_in(scope, move || {
                for _ in 0..300 {
                    let guards = lock.lock_all(keys).timeout(SECOND * 60).wait().unwrap();
                    assert!(guards.is_sorted_by(|a, b| a.key() < b.key()));
                }
            });
        }
    });
}

/// The index has 4,096 cells, so thousands of these keys are in the table.
#[test]
fn keys_that_overflow_the_index_stay_locked() {
    let lock = KeyedLock::<Odd>::new();
    let guards = lock.lock_all((0..6_000).map(odd)).wait();
    (6_000..18_000).for_each(|key| drop(lock.lock(odd(key)).wait()));
    assert_eq!(lock.len(), 6_000);
    for (key, guard) in (0..).zip(guards) {
        assert!(lock.is_locked(odd(key)) && lock.try_lock(odd(key)).is_none());
        let (mut waiter, token) = (Task::waiting(lock.lock(odd(key))), guard.token());
        drop(guard);
        assert!(waiter.run().unwrap().token() > token);
    }
    assert!(lock.is_empty());
}
