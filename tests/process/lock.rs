//! The threads and the memory of keyed locks.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::thread;
use std::time::Duration;

use leasehold::{KeyedLock, KeyedRwLock};

use super::rosters::resident_kib;
use crate::support::channel::channel;
use crate::support::schedules::full;
use crate::support::{Task, own_process};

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
    assert_eq!(reports.recv_timeout(Duration::from_secs(60)), Ok(7_u64));
    assert!(pollster::block_on(lock.lock(1).timeout(limit)).is_err());
    assert_eq!(threads(), before + 1);
}

/// Passes distinct keys through a window of locked ones, which is much larger than the index.
fn assert_plateau<G>(lock: impl Fn(u64) -> G) {
    const WINDOW: u64 = 6_000;
    // The number of shards follows that of the processors, and many shards take longer to reach their size.
    let is_large = thread::available_parallelism().unwrap().get() > 8;
    let (warm, end, slack_kib) = match (full(), is_large) {
        (true, _) => (100_000, 5_000_000, 3_072),
        (false, true) => (100_000, 300_000, 3_072),
        (false, false) => (15_000, 45_000, 450),
    };
    // SAFETY: it only sets a flag of this process. One huge page would exceed the slack.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize) };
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
