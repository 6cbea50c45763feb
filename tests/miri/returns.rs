//! Plain data under locks and leases, while bursts of other keys make the index grow and return to its first level,
//! and their memory is given back.
//!
//! The test's own atomics are all relaxed. So only the crate orders the accesses to plain data.

use std::cell::UnsafeCell;
use std::fmt::Debug;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::thread;

use leasehold::{KeyedLock, KeyedRwLock, Leases};

use crate::TERM;

/// The key for which two threads compete throughout.
const HOT: u64 = 0;
/// The most keys or grants that a growth or a return may take. Each needs a few dozen.
const PATIENCE: u64 = 2_000;

/// What the lock on a key protects.
#[derive(Default)]
struct Counter {
    /// Plain data.
    value: UnsafeCell<u64>,
    writers: AtomicU32,
}

// SAFETY: `value` is read and written only under a guard of the counter's key. Miri checks that this suffices.
unsafe impl Sync for Counter {}

impl Counter {
    fn increment<G>(&self, _exclusive: &G) {
        assert_eq!(self.writers.fetch_add(1, Relaxed), 0, "a writer is not alone");
        // SAFETY: the guard excludes all others.
        unsafe { *self.value.get() += 1 };
        thread::yield_now();
        self.writers.fetch_sub(1, Relaxed);
    }

    fn read<G>(&self, _shared: &G) -> u64 {
        assert_eq!(self.writers.load(Relaxed), 0, "a reader has met a writer");
        // SAFETY: the guard excludes writers.
        unsafe { *self.value.get() }
    }
}

/// Stops the competing threads, also if an assertion fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// A lock or leases, and the ways to use their keys.
struct Subject<'a, G> {
    /// Its text shows the level of the index.
    state: &'a (dyn Debug + Sync),
    /// Waits for a key, and holds it exclusively.
    take: &'a (dyn Fn(u64) -> G + Sync),
    /// Asks for a key without waiting, and releases it.
    is_free: &'a (dyn Fn(u64) -> bool + Sync),
    /// Calls `shrink_to_fit`, and returns `memory_bytes`.
    shrink: &'a (dyn Fn() -> usize + Sync),
    /// Uses the counter of [`HOT`]. The number counts the thread's calls.
    compete: &'a (dyn Fn(&Counter, u64) + Sync),
}

impl<G> Subject<'_, G> {
    /// Calls `step` with rising numbers, until the index is above its first level or back on it.
    fn until_level(&self, is_above: bool, mut step: impl FnMut(u64)) {
        for number in 0..PATIENCE {
            step(number);
            // The text is slow to build under Miri.
            if number % 4 == 3 {
                let text = format!("{:?}", self.state);
                let has_grown = text.contains("index_growths");
                if has_grown && text.contains("index_level: 0") != is_above {
                    return;
                }
            }
        }
        panic!("the index has not changed its level: {:?}", self.state);
    }

    /// Makes the index grow and return, while the key `first` stays above. Other keys follow that one.
    fn burst(&self, first: u64) {
        // 1. Fill the first level. A busy index stays above, so that is where the next key is granted.
        let mut crowd = Vec::new();
        self.until_level(true, |number| crowd.push((self.take)(first + 1 + number)));
        let counter = Counter::default();
        let staying = (self.take)(first);

        // 2. Requests for a few free keys find that the burst has ended.
        drop(crowd);
        self.until_level(false, |number| assert!((self.is_free)(first + 1 + number % 8)));

        // 3. The free slots and the empty lines above become zeros. The next burst uses them again.
        assert!((self.shrink)() > 0);

        // 4. Requests on the first level meet the guard above, and one inherits its key.
        for _ in 0..4 {
            assert!(!(self.is_free)(first), "a key that is held above was granted");
        }
        thread::scope(|scope| {
            scope.spawn(|| assert_eq!(counter.read(&(self.take)(first)), 1));
            counter.increment(&staying);
            drop(staying);
        });
    }

    /// Runs two bursts, as the index takes other paths once it has returned.
    fn run(&self) {
        let (counter, is_stopped) = (Counter::default(), AtomicBool::new(false));
        thread::scope(|scope| {
            let _stop = StopOnDrop(&is_stopped);
            for _ in 0..2 {
                scope.spawn(|| {
                    for call in (0..).take_while(|_| !is_stopped.load(Relaxed)) {
                        (self.compete)(&counter, call);
                    }
                });
            }
            self.burst(10_000);
            self.burst(20_000);
        });
    }
}

#[test]
fn a_lock_excludes_across_growths_and_returns() {
    let lock = KeyedLock::<u64>::new();
    Subject {
        state: &lock,
        take: &|key| lock.lock(key).wait(),
        is_free: &|key| lock.try_lock(key).is_some(),
        shrink: &|| {
            lock.shrink_to_fit();
            lock.memory_bytes()
        },
        compete: &|counter, _| counter.increment(&lock.lock(HOT).wait()),
    }
    .run();
}

#[test]
fn a_read_write_lock_excludes_across_growths_and_returns() {
    let lock = KeyedRwLock::<u64>::new();
    Subject {
        state: &lock,
        take: &|key| lock.write(key).wait(),
        is_free: &|key| lock.try_read(key).is_some(),
        shrink: &|| {
            lock.shrink_to_fit();
            lock.memory_bytes()
        },
        compete: &|counter, call| match call % 3 {
            0 => counter.increment(&lock.write(HOT).wait()),
            1 => _ = counter.read(&lock.read(HOT).wait()),
            _ => {
                let guard = lock.write(HOT).wait();
                counter.increment(&guard);
                let written = counter.read(&guard);
                assert_eq!(counter.read(&guard.downgrade()), written, "a writer came between");
            }
        },
    }
    .run();
}

#[test]
fn leases_exclude_across_growths_and_returns() {
    let leases = Leases::<u64>::default();
    let holder = leases.holder("ann", TERM);
    Subject {
        state: &leases,
        take: &|key| holder.acquire(key).wait().unwrap(),
        is_free: &|key| holder.acquire(key).if_free().wait().is_ok(),
        shrink: &|| {
            leases.shrink_to_fit();
            leases.memory_bytes()
        },
        compete: &|counter, _| counter.increment(&holder.acquire(HOT).wait().unwrap()),
    }
    .run();
}
