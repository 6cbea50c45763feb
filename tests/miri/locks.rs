//! The keyed locks.

use std::sync::mpsc;
use std::thread;

use leasehold::clock::ManualClock;
use leasehold::{KeyedLock, KeyedRwLock, Leases, LockedMap};

use crate::{TERM, assert_pending, on_two_threads};

#[test]
fn a_static_lock_draws_rising_tokens() {
    static LOCK: KeyedLock<String> = KeyedLock::new();
    let tokens = on_two_threads(|_| [(); 4].map(|()| LOCK.lock("invoice").wait().token()));
    assert!(tokens.iter().all(|tokens| tokens.is_sorted_by(|first, next| first < next)));
    assert!(LOCK.is_empty());
}

/// The value is not atomic, so Miri reports a data race unless the lock orders the threads.
#[test]
fn a_locked_map_loses_no_update() {
    let visits = LockedMap::<String, u64>::new();
    on_two_threads(|_| {
        for _ in 0..4 {
            *visits.lock("home").wait().get_or_insert(0) += 1;
        }
    });
    assert_eq!(*visits.lock("home").wait(), Some(8));
}

#[test]
fn a_queued_request_for_several_values_moves_to_another_thread() {
    let visits = LockedMap::<String, u64>::new();
    let mut home = visits.lock("home").wait();
    let mut both = visits.lock_all(["about", "home"]);
    assert_pending(&mut both);
    thread::scope(|scope| {
        scope.spawn(move || assert_eq!(*both.wait()[1], Some(1)));
        *home = Some(1);
        drop(home);
    });
}

#[test]
fn a_writer_waits_for_the_readers_and_downgrades() {
    let lock = KeyedRwLock::<String>::new();
    let readers = on_two_threads(|_| lock.read("page").wait());
    let mut writer = lock.write("page");
    assert_pending(&mut writer);
    thread::scope(|scope| {
        for reader in readers {
            scope.spawn(|| drop(reader));
        }
        let _reader = writer.wait().downgrade();
        assert!(lock.try_read("page").is_some());
        assert!(lock.try_write("page").is_none());
    });
}

#[test]
fn an_uncontended_writer_downgrades() {
    let lock = KeyedRwLock::<String>::new();
    let _reader = lock.write("page").wait().downgrade();
    on_two_threads(|_| drop(lock.read("page").wait()));
    assert!(lock.try_write("page").is_none());
}

#[test]
fn a_guard_that_is_held_too_long_is_reported() {
    let clock = ManualClock::new();
    let leases = Leases::<String>::builder().clock(clock.clone()).sweep_by_hand().build();
    let (sender, reports) = mpsc::channel();
    let lock = KeyedLock::<String>::new()
        .warn_after(TERM)
        .clock_of(&leases)
        .on_report_with(move |report| drop(sender.send(report.key.clone())));
    let _guard = lock.lock("invoice").wait();
    // One scan must see the guard before a later one reports it.
    for _ in 0..2 {
        clock.advance(TERM);
        leases.sweep();
    }
    assert_eq!(reports.try_recv().unwrap(), "invoice");
}
