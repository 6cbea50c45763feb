//! The threads and the memory of keyed locks.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::thread;
use std::time::{Duration, Instant};

use leasehold::{KeyedLock, KeyedRwLock};

use super::huge_pages::disable_huge_pages;
use super::rosters::resident_kib;
use crate::support::channel::channel;
use crate::support::process::{is_child, this_test};
use crate::support::schedules::full;
use crate::support::{TERM, Task, World, own_process};

const LONG: Duration = Duration::from_secs(60);

fn threads() -> usize {
    std::fs::read_dir("/proc/self/task").unwrap().count()
}

#[test]
fn only_reports_and_timeouts_of_waiting_tasks_start_a_thread() {
    own_process!();
    let (before, limit) = (threads(), Duration::from_millis(1));
    let (lock, tables) = (KeyedLock::<u64>::new(), KeyedRwLock::<u64>::new());
    let _held = (lock.lock_all(0..5_000).wait(), tables.read(1).wait());
    let _waiters = (Task::waiting(lock.lock(1).max_waiters(1)), Task::waiting(tables.write(1)));
    assert!(lock.lock(1).timeout(limit).wait().is_err());
    assert!(pollster::block_on(lock.lock(5_000).timeout(limit)).is_ok());
    assert_eq!(threads(), before);

    let (sender, reports) = channel();
    let watched =
        KeyedLock::new().warn_after(limit).on_report_with(move |it| _ = sender.send(it.key));
    let _stuck = watched.lock(7_u64).wait();
    assert_eq!(reports.recv_timeout(LONG), Ok(7_u64));
    assert!(pollster::block_on(lock.lock(1).timeout(limit)).is_err());
    // The sweeper and one reporter. A second reporter, started while the first was busy, exits.
    let give_up = Instant::now() + LONG;
    while threads() != before + 2 {
        assert!(Instant::now() < give_up, "{} threads after {before}", threads());
        thread::yield_now();
    }
}

#[test]
fn a_blocked_callback_stops_no_timeout_and_no_report_of_another_lock() {
    own_process!();
    let (limit, (sender, events)) = (Duration::from_millis(1), channel());
    let watched = |blocks: bool| {
        let sender = sender.clone();
        KeyedLock::<u64>::new().warn_after(limit).on_report_with(move |it| {
            _ = sender.send(it.key);
            thread::sleep(if blocks { Duration::MAX } else { Duration::ZERO });
        })
    };
    let (blocked, other) = (watched(true), watched(false));
    std::mem::forget(blocked.lock(1).wait());
    assert_eq!(events.recv_timeout(LONG), Ok(1));
    let _stuck = other.lock(2).wait();
    assert_eq!(events.recv_timeout(LONG), Ok(2));
    assert!(pollster::block_on(blocked.lock(1).timeout(limit * 50)).is_err());
    assert!(events.try_recv().is_err(), "a second scan has overlapped the first");
}

#[test]
fn standard_error_gets_a_few_guards_of_each_key_and_a_count() {
    if !is_child() {
        let stderr = String::from_utf8(this_test().output().unwrap().stderr).unwrap();
        let count = |text| stderr.matches(text).count();
        let lines = ["key 1 has been", "key 1 was", "key 2 has been", "has been", "was", "\n"];
        assert_eq!(lines.map(count), [3, 3, 1, 24, 24, 50], "{stderr}");
        return assert_eq!([": 9997 more guards", ": 80 more guards"].map(count), [1, 1]);
    }
    let world = World::new();
    let lock = KeyedRwLock::<u64>::new().warn_after(TERM).clock_of(&world.leases);
    for keys in [Vec::from_iter([1; 10_000].into_iter().chain([2])), Vec::from_iter(100..200)] {
        let _readers = Vec::from_iter(keys.into_iter().map(|key| lock.read(key).wait()));
        (0..2).for_each(|_| world.jump(TERM));
    }
}

/// Passes distinct keys through a window of locked ones, for which the index grows during the warm-up.
fn assert_plateau<G>(lock: impl Fn(u64) -> G) {
    const WINDOW: u64 = 6_000;
    // The number of shards follows that of the processors, and many shards take longer to reach their size.
    let is_large = thread::available_parallelism().unwrap().get() > 8;
    let (warm, end, slack_kib) = match (full(), is_large) {
        (true, _) => (100_000, 5_000_000, 3_072),
        (false, true) => (100_000, 300_000, 3_072),
        (false, false) => (40_000, 80_000, 450),
    };
    disable_huge_pages();
    let (mut window, mut early) = (Vec::from_iter((0..WINDOW).map(&lock)), 0);
    for key in WINDOW..end {
        // A key that returns passes the table's probation.
        drop(lock(key));
        window[(key % WINDOW) as usize] = lock(key);
        if key == warm {
            early = resident_kib();
        }
    }
    println!("{early} KiB, then {}", resident_kib());
    assert!(resident_kib() < early + slack_kib);
}

#[test]
fn the_memory_of_a_lock_follows_its_locked_keys() {
    own_process!();
    let lock = KeyedLock::<u64>::new();
    assert_plateau(|key| lock.lock(key).wait());
}

#[test]
fn the_memory_of_a_read_write_lock_follows_its_locked_keys() {
    own_process!();
    let lock = KeyedRwLock::<u64>::new();
    assert_plateau(|key| lock.read(key).wait());
}
