//! What both forms of the lock guarantee beyond the suite that they share with the leases.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::thread;

use leasehold::lock::{Guard, LimitedRequest, ReadGuard, Request, WriteGuard};
use leasehold::{KeyedLock, KeyedRwLock};

use super::{SECOND, Time, odd};
use crate::support::Task;
use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::panics::for_each_panic;
use crate::support::threads::{spawn, spawn_in};

macro_rules! guarantees {
    ($module:ident, $lock:ident, $method:ident, $try:ident) => {
        mod $module {
            use super::*;

            #[test]
            fn nothing_expires_whatever_the_clock_does() {
                let time = Time::new();
                let lock = $lock::<Odd>::new().clock_of(&time.leases);
                let (held, _) =
                    (lock.$method(odd(1)).wait(), std::mem::forget(lock.$method(odd(2)).wait()));
                let mut waiters = [1, 2].map(|key| Task::waiting(lock.$method(odd(key))));
                time.jump(SECOND * 3600 * 24 * 365 * 100);
                assert!(waiters.iter_mut().all(|waiter| waiter.poll().is_none()));
                drop(held);
                time.jump(SECOND * 3600 * 24 * 365);
                assert!(lock.$try(odd(1)).is_none(), "a waiter keeps its turn");
                assert!(waiters[0].run().is_some() && lock.is_locked(odd(2)));
            }

            #[test]
            fn a_panic_unlocks() {
                let lock = $lock::<Odd>::new();
                let mut waiter = None;
                let work = AssertUnwindSafe(|| {
                    let _guard = lock.$method(odd(1)).wait();
                    waiter = Some(Task::waiting(lock.$method(odd(1))));
                    planned_panic()
                });
                assert!(catch_unwind(work).is_err());
                assert!(waiter.unwrap().run().is_some());
            }

            #[test]
            fn a_guard_outlives_its_lock() {
                let guard = $lock::<Odd>::new().$method(odd(7)).wait();
                assert_eq!(spawn(move || guard.key().id).join().unwrap(), 7);
            }

            #[test]
            fn a_key_that_panics_stays_usable() {
                for_each_panic(|trial| {
                    let (lock, key) = ($lock::<Odd>::new(), || trial.key(1));
                    let first = trial.run(|| lock.$method(key()).wait());
                    let mut second = Task::new(async { lock.$method(key()).await });
                    let early = trial.run(|| second.poll());
                    trial.run(|| drop(first));
                    if matches!(early, Some(None)) {
                        trial.run(|| drop(second.run().expect("it is its turn")));
                    }
                    trial.run(|| drop((early, second)));
                    assert!(lock.$try(key()).is_some() && lock.is_empty());
                });
            }

            #[test]
            fn threads_and_tasks_exclude_each_other() {
                // The mutex of an `Odd` key would order the threads.
                let (lock, counts) = ($lock::<u64>::new(), [0, 0].map(AtomicU64::new));
                let work = |is_task: bool| {
                    for key in (0..2).cycle().take(1_000) {
                        let request = lock.$method(key);
                        let _guard =
                            if is_task { pollster::block_on(request) } else { request.wait() };
                        let count = &counts[key as usize];
                        let seen = count.load(Relaxed);
                        if seen % 64 == 0 {
                            thread::yield_now();
                        }
                        count.store(seen + 1, Relaxed);
                    }
                };
                thread::scope(|scope| {
                    for is_task in [false, false, true, true] {
                        spawn_in(scope, move || work(is_task));
                    }
                });
                assert_eq!(counts.map(AtomicU64::into_inner), [2_000; 2]);
            }
        }
    };
}

guarantees!(mutex, KeyedLock, lock, try_lock);
guarantees!(writer, KeyedRwLock, write, try_write);

/// The table would clone and compare the key.
#[test]
fn an_uncontended_lock_takes_the_fast_path() {
    static OTHER_CALLS: AtomicUsize = AtomicUsize::new(0);
    let (census, time) = (Census::new(), Time::new());
    census
        .plan(|op, _| _ = OTHER_CALLS.fetch_add(matches!(op, Op::Clone | Op::Eq).into(), Relaxed));
    for lock in
        [KeyedLock::<Odd>::new(), KeyedLock::new().warn_after(SECOND).clock_of(&time.leases)]
    {
        (0..100).for_each(|id| drop(lock.lock(Odd::new(id % 10, &census)).wait()));
        census.assert_all_gone();
    }
    assert_eq!(OTHER_CALLS.load(Relaxed), 0);
}

#[test]
fn a_free_key_and_a_second_reader_take_the_fast_path() {
    let (census, lock) = (Census::new(), KeyedRwLock::<Odd>::new());
    let key = || Odd::new(1, &census);
    // Conflicts leave nothing behind.
    drop((lock.write(key()).wait(), Task::waiting(lock.read(key()))));
    census.plan(|op, _| assert!(!matches!(op, Op::Clone | Op::Eq), "{op:?}"));
    drop([lock.read(key()).wait(), lock.read(key()).wait()]);
    drop([lock.write(key()).wait().downgrade(), lock.read(key()).wait()]);
    drop(lock.write(key()).wait());
    census.assert_all_gone();
}

#[test]
fn a_type_with_a_lock_needs_no_bound() {
    #[derive(Debug, Default)]
    struct Service<K> {
        files: KeyedLock<K>,
        tables: KeyedRwLock<K>,
    }
    let service = Service::<u64>::default();
    let _guards = (service.files.lock_all([1, 2]).wait(), service.tables.read(1).wait());
    let text = "Service { files: KeyedLock { len: 2, .. }, tables: KeyedRwLock { len: 1, .. } }";
    assert_eq!(format!("{service:?}"), text);
}

#[test]
fn the_types_cross_threads() {
    fn shared<T: Send + Sync + Unpin + 'static>() {}
    shared::<(KeyedLock, KeyedRwLock, Guard, ReadGuard, WriteGuard)>();
    shared::<(Request<'static, Guard>, LimitedRequest<'static, Vec<Guard>>)>();
    fn sent<T: Send + Unpin + 'static>() {}
    sent::<(Request<'static, ReadGuard>, LimitedRequest<'static, Vec<WriteGuard>>)>();
}
