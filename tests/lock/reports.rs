//! Reports of guards that are held too long.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::lock::{Guard, Report};
use leasehold::{KeyedLock, KeyedRwLock};

use super::{SECOND, Time, odd};
use crate::support::Task;
use crate::support::channel::{self, Receiver};
use crate::support::keys::{Odd, Op, meanwhile, planned_panic};

/// A scan every two seconds.
const LIMIT: Duration = Duration::from_secs(8);

fn channel() -> (impl Fn(&Report<Odd>) + Send + Sync, Receiver<Report<Odd>>) {
    let (sender, reports) = channel::channel();
    (move |report: &Report<Odd>| sender.send(report.clone()).unwrap(), reports)
}

fn watched(time: &Time) -> (KeyedLock<Odd>, Receiver<Report<Odd>>) {
    let (send, reports) = channel();
    (KeyedLock::new().warn_after(LIMIT).on_report_with(send).clock_of(&time.leases), reports)
}

#[test]
fn a_guard_is_reported_once_and_again_on_release() {
    let time = Time::new();
    let (lock, reports) = watched(&time);
    let (guard, line) = (lock.lock(odd(42)).wait(), line!());
    let mut waiters = Vec::from([42; 3].map(|key| Task::waiting(lock.lock(odd(key)))));
    time.pass(9);
    assert!(reports.try_recv().is_err());
    time.pass(1);
    let first = reports.try_recv().unwrap();
    assert_eq!((first.site.file(), first.site.line(), first.token), (file!(), line, guard.token()));
    let site = first.site;
    assert_eq!(
        first.to_string(),
        format!("key 42 has been locked for 8.0s at {site}, with 3 waiting")
    );

    waiters.pop();
    time.pass(51);
    assert!(reports.try_recv().is_err() && waiters[0].poll().is_none());
    drop(guard);
    let second = reports.try_recv().unwrap();
    assert_eq!(
        second.to_string(),
        format!("key 42 was locked for 59.0s at {site}, with 2 waiting")
    );
    drop((waiters[0].run().unwrap(), waiters));
    time.pass(20);
    assert!(reports.try_recv().is_err());
}

/// The third hash of its key is for its second attempt, and stands for a nap.
#[test]
fn a_thread_that_waits_outside_the_queue_is_a_waiter_and_not_an_unpolled_request() {
    let time = Time::new();
    let (send, reports) = channel();
    let lock = KeyedRwLock::new().warn_after(LIMIT).on_report_with(send).clock_of(&time.leases);
    let _guard = lock.write(odd(1)).wait();
    let nap = move || meanwhile(Op::Hash, move || time.pass(10));
    meanwhile(Op::Hash, || meanwhile(Op::Hash, nap));
    assert!(lock.write(odd(1)).timeout(Duration::from_millis(1)).wait().is_err());
    let report = reports.try_recv().unwrap();
    assert_eq!((report.is_unpolled, report.waiters), (false, 1));
    assert!(reports.try_recv().is_err());
}

#[test]
fn a_key_that_is_always_locked_by_short_guards_is_not_reported() {
    let time = Time::new();
    let (lock, reports) = watched(&time);
    // Fresh keys have equal tokens, and follow each other in one slot.
    for key in [1; 10].into_iter().chain(2..12) {
        let _guard = lock.lock(odd(key)).wait();
        time.pass(7);
    }
    assert!(reports.try_recv().is_err());
}

#[test]
fn a_report_names_the_site_of_the_guard_and_not_of_its_predecessor() {
    let time = Time::new();
    let (lock, reports) = watched(&time);
    let first = lock.lock(odd(1)).wait();
    let (mut waiter, all) = (Task::waiting(lock.lock_all([1].map(odd))), line!());
    drop(first);
    let _second = waiter.run().unwrap();
    let (_third, tried) = (lock.try_lock(odd(2)), line!());
    time.pass(10);
    let mut lines = Vec::from_iter(reports.try_iter().map(|it| (it.key.id, it.site.line())));
    lines.sort_unstable();
    assert_eq!(lines, [(1, all), (2, tried)]);
    drop((_second, _third));
}

#[test]
fn each_reader_is_reported_with_the_waiting_writer() {
    let (time, (send, reports)) = (Time::new(), channel());
    let tables = KeyedRwLock::new().warn_after(LIMIT).on_report_with(send).clock_of(&time.leases);
    let readers = [1, 1].map(|key| tables.read(odd(key)).wait());
    let mut writer = Task::waiting(tables.write(odd(1)));
    let next = || Vec::from_iter(reports.try_iter().map(|it| (it.waiters, it.is_released)));
    time.pass(10);
    assert_eq!(next(), [(1, false); 2]);
    drop(readers);
    assert_eq!(next(), [(1, true); 2]);
    let writer = writer.run().unwrap();
    time.pass(10);
    drop(writer);
    assert_eq!(next(), [(0, false), (0, true)]);
}

#[test]
fn guards_in_the_table_are_reported_too() {
    let time = Time::new();
    let (lock, reports) = watched(&time);
    let guards = lock.lock_all((0..5_000).map(odd)).wait();
    time.pass(10);
    assert_eq!(reports.try_iter().count(), 5_000);
    drop(guards);
    assert_eq!(reports.try_iter().filter(|it| it.is_released).count(), 5_000);
}

#[test]
fn a_request_that_is_no_longer_polled_is_reported() {
    fn check<'a, G: 'a, F: Future<Output = G> + 'a>(
        time: &Time,
        reports: &Receiver<Report<Odd>>,
        lock: impl Fn() -> F,
        others: Vec<Guard<Odd>>,
    ) {
        let first = Task::new(lock()).poll();
        let (stalled, mut behind) = (Task::waiting(lock()), Task::waiting(lock()));
        drop((first, others));
        time.pass(9);
        assert!(reports.try_iter().all(|it| it.key.id != 0));
        time.pass(21);
        let [report] = &Vec::from_iter(reports.try_iter().filter(|it| it.key.id == 0))[..] else {
            panic!("not one report")
        };
        let text = format!("by an unpolled request at {}, with 1 waiting", report.site);
        assert_eq!(report.to_string(), format!("key 0 has been locked for 8.0s {text}"));
        drop(stalled);
        assert!(behind.run().is_some());
        time.pass(10);
        let second = reports.try_iter().find(|it| it.key.id == 0).unwrap();
        assert_eq!(second.to_string(), format!("key 0 was locked for 28.0s {text}"));
    }
    let time = Time::new();
    let (lock, reports) = watched(&time);
    check(&time, &reports, || lock.lock(odd(0)), Vec::new());
    // With a full index, the requests go to the table.
    check(&time, &reports, || lock.lock(odd(0)), lock.lock_all((1..20_000).map(odd)).wait());
    let (send, reports) = channel();
    let lock = KeyedRwLock::new().warn_after(LIMIT).on_report_with(send).clock_of(&time.leases);
    check(&time, &reports, || lock.write(odd(0)), Vec::new());
}

#[test]
fn a_queue_that_keeps_moving_is_not_reported_although_each_scan_finds_an_unpolled_request() {
    let time = Time::new();
    let (lock, reports) = watched(&time);
    let first = lock.lock(odd(1)).wait();
    let mut queue = VecDeque::from([1; 2].map(|key| Task::waiting(lock.lock(odd(key)))));
    drop(first);
    for _ in 0..20 {
        time.pass(2);
        let guard = queue.pop_front().unwrap().run().unwrap();
        queue.push_back(Task::waiting(lock.lock(odd(1))));
        drop(guard);
    }
    assert!(reports.try_recv().is_err());
}

#[test]
fn a_callback_that_panics_harms_nothing() {
    let time = Time::new();
    let (lock, reports) = watched(&time);
    let lock = lock.on_report(|_| planned_panic());
    for _ in 0..2 {
        let guard = lock.lock(odd(1)).wait();
        time.pass(20);
        drop(guard);
        assert!(reports.try_iter().map(|it| it.is_released).eq([false, true]) && lock.is_empty());
    }
}

#[test]
fn a_release_during_the_first_report_is_reported() {
    let (time, (send, reports)) = (Time::new(), channel());
    let held = Arc::new(Mutex::new(None));
    let to_drop = held.clone();
    let lock =
        KeyedLock::new().warn_after(LIMIT).clock_of(&time.leases).on_report_with(move |it| {
            send(it);
            drop(to_drop.lock().unwrap().take());
        });
    *held.lock().unwrap() = Some(lock.lock(odd(1)).wait());
    time.pass(20);
    assert!(reports.try_iter().map(|it| it.is_released).eq([false, true]));
}

#[test]
fn settings_that_change_after_the_first_use_apply_from_the_next_request() {
    let (time, (send, reports)) = (Time::new(), channel());
    let lock = KeyedLock::new().clock_of(&time.leases).on_report_with(send);
    let _guard = lock.lock(odd(1)).wait();
    let reports_after = |lock: &KeyedLock<Odd>, seconds, reports: &Receiver<Report<Odd>>| {
        assert!(lock.is_locked(odd(1)) && lock.try_lock(odd(1)).is_none());
        time.pass(seconds);
        reports.try_iter().count()
    };
    let lock = lock.warn_after(LIMIT);
    assert_eq!(reports_after(&lock, 10, &reports), 1);

    let lock = lock.warn_after(LIMIT * 2);
    assert_eq!([19, 1].map(|seconds| reports_after(&lock, seconds, &reports)), [0, 1]);

    let (send, later) = channel();
    assert_eq!(reports_after(&lock.on_report_with(send), 20, &later), 1);
    assert!(reports.try_recv().is_err());
}

#[test]
fn dropping_the_lock_stops_its_scans() {
    let time = Time::new();
    let (lock, _reports) = watched(&time);
    drop(lock.lock(odd(1)).wait());
    assert_eq!(time.leases.sweep(), Some(LIMIT / 4));
    drop(lock);
    assert_eq!(time.leases.sweep(), None);
}

#[test]
fn extreme_limits_are_accepted() {
    for (limit, expected) in [(Duration::ZERO, 1), (Duration::MAX, 0)] {
        let time = Time::new();
        let (lock, reports) = watched(&time);
        let lock = lock.warn_after(limit);
        let _guard = lock.lock(odd(1)).wait();
        (0..3).for_each(|_| time.jump(SECOND * 3600));
        assert_eq!(reports.try_iter().count(), expected);
    }
}
