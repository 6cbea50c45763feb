//! The locks give back the memory of a burst, and keep their guards and values.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use leasehold::{KeyedLock, KeyedRwLock, LockedMap};

use crate::support::Task;
use crate::support::growth::GROWS_ONCE;
use crate::support::schedules::sized;

const BURST: u64 = 5 * GROWS_ONCE;

/// Locks a burst of keys, of which the last stays locked during a shrink.
fn survives<G>(try_lock: impl Fn(u64) -> Option<G>, shrink: &dyn Fn(), bytes: &dyn Fn() -> usize) {
    shrink();
    assert_eq!(bytes(), 0, "a lock that was never used is unallocated");

    let mut guards = Vec::from_iter((0..BURST).map(|key| try_lock(key).unwrap()));
    let peak = bytes();
    let survivor = guards.pop();
    drop(guards);
    shrink();
    if cfg!(all(target_os = "linux", not(leasehold_tiny))) {
        assert!(bytes() < peak / 5, "{} of {peak} bytes are left", bytes());
    }

    assert!(try_lock(BURST - 1).is_none());
    drop(survivor);
    assert!((0..BURST).step_by(99).all(|key| try_lock(key).is_some()));
}

#[test]
fn a_lock_gives_back_a_burst() {
    let lock = KeyedLock::<u64>::new();
    survives(|key| lock.try_lock(key), &|| lock.shrink_to_fit(), &|| lock.memory_bytes());
}

#[test]
fn a_read_write_lock_gives_back_a_burst() {
    let lock = KeyedRwLock::<u64>::new();
    survives(|key| lock.try_write(key), &|| lock.shrink_to_fit(), &|| lock.memory_bytes());
}

#[test]
fn readers_still_exclude_a_writer_after_a_shrink() {
    let lock = KeyedRwLock::<u64>::new();
    let mut readers = Vec::from_iter((0..BURST).map(|key| lock.try_read(key).unwrap()));
    readers.truncate(BURST as usize - 10);
    readers.drain(..readers.len() - 10);
    lock.shrink_to_fit();
    let locked = (0..BURST).filter(|key| lock.try_write(*key).is_none());
    assert_eq!(Vec::from_iter(locked), Vec::from_iter(BURST - 20..BURST - 10));
}

#[test]
fn the_waiters_of_a_locked_map_get_its_value_in_order_after_a_shrink() {
    let map = LockedMap::<u64, u64>::new();
    let burst = Vec::from_iter((1..BURST).map(|key| map.try_lock(key).unwrap()));
    let mut guard = map.try_lock(0).unwrap();
    *guard = Some(7);
    let [cancelled, mut first, mut second] = [(); 3].map(|()| Task::waiting(map.lock(0)));
    drop(burst);
    map.shrink_to_fit();
    assert!(map.try_lock(0).is_none());

    drop((cancelled, guard));
    assert!(second.run().is_none());
    assert_eq!(first.run().unwrap().replace(8), Some(7));
    assert_eq!(*second.run().unwrap(), Some(8));
}

#[test]
fn a_locked_map_gives_back_a_burst() {
    let map = LockedMap::<u64, u64>::new();
    survives(|key| map.try_lock(key), &|| map.shrink_to_fit(), &|| map.memory_bytes());
}

#[test]
fn a_locked_map_counts_and_shrinks_the_storage_of_its_values() {
    const VALUES: u64 = 50_000;
    let map = LockedMap::<u64, u64>::new();
    (0..VALUES).for_each(|key| *map.lock(key).wait() = Some(key));
    assert!(map.memory_bytes() > 64 * VALUES as usize);

    // Too many values stay for the tables to shrink by themselves.
    let stays = |key: &u64| key.is_multiple_of(5);
    (0..VALUES).filter(|key| !stays(key)).for_each(|key| *map.lock(key).wait() = None);
    map.shrink_to_fit();

    // Not compared with the count before the call, which depends on how the removals have left the tables.
    let fresh = LockedMap::<u64, u64>::new();
    (0..VALUES).filter(stays).for_each(|key| *fresh.lock(key).wait() = Some(key));
    let (left, needed) = (map.memory_bytes(), fresh.memory_bytes());
    assert!(left < needed * 3 / 2, "{left} bytes, where {needed} would do");
    assert!((0..VALUES).filter(stays).all(|key| *map.lock(key).wait() == Some(key)));
}

#[test]
fn a_locked_map_loses_no_update_beside_bursts_and_two_shrinkers() {
    const COUNTERS: u64 = 100;
    let map = LockedMap::<u64, u64>::new();
    let bursts = || {
        let keys = COUNTERS..COUNTERS + 2 * GROWS_ONCE;
        for _ in 0..sized(1, 3) {
            let mut guards = Vec::from_iter(keys.clone().map(|key| map.lock(key).wait()));
            guards.iter_mut().for_each(|guard| assert_eq!(guard.replace(1), None));
            drop(guards);
            keys.clone().for_each(|key| assert_eq!(map.lock(key).wait().take(), Some(1)));
        }
    };
    // Each thread continues until the bursts have ended, and returns its number of rounds.
    let is_done = AtomicBool::new(false);
    let repeat = |round: &dyn Fn()| {
        let mut rounds = 0;
        while rounds == 0 || !is_done.load(Relaxed) {
            round();
            rounds += 1;
        }
        rounds
    };
    let count = || (0..COUNTERS).for_each(|key| *map.lock(key).wait().get_or_insert(0) += 1);

    let rounds: u64 = thread::scope(|scope| {
        let counters = [(); 2].map(|()| scope.spawn(|| repeat(&count)));
        for _ in 0..2 {
            scope.spawn(|| repeat(&|| map.shrink_to_fit()));
        }
        let outcome = scope.spawn(bursts).join();
        is_done.store(true, Relaxed);
        outcome.unwrap();
        counters.into_iter().map(|counter| counter.join().unwrap()).sum()
    });
    assert!((0..COUNTERS).all(|key| *map.lock(key).wait() == Some(rounds)));
}
