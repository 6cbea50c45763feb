//! The thread that sweeps a table. It needs real time. So these tests wait for up to a minute, and never expect that
//! something happens soon.
//!
//! - 20: the clock stands still. The thread does not spin.
//! - 28: a shorter term is granted while the thread sleeps. It wakes in time.
//! - 37: a listener panics. The next end is still reported.
//! - 39: a lease is dropped after the last handle of the table.
//! - 40: the thread ends with the table, even if the thread itself drops the last handle.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::table::*;
use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::{Builder, Causes, EndCause, LeaseTable, Revoke, Sweeper};

const MS: Duration = Duration::from_millis(1);
const LONG: Duration = Duration::from_secs(60);

/// Waits until `is_so` returns true.
#[track_caller]
fn wait_for(what: &str, is_so: impl Fn() -> bool) {
    let give_up = Instant::now() + LONG;
    while !is_so() {
        assert!(Instant::now() < give_up, "waited for: {what}");
        std::thread::sleep(MS);
    }
}

/// Returns the number of threads of this process with this name.
#[cfg(target_os = "linux")]
fn threads_named(name: &str) -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").expect("Linux has it");
    let names =
        tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.filter(|found| found.trim_end() == name).count()
}

/// On other systems, the tests observe only what the thread holds.
#[cfg(not(target_os = "linux"))]
fn threads_named(_: &str) -> usize {
    0
}

/// Measures how long the sweeper takes after it was woken. If nothing wakes it, it wakes by itself some seconds later,
/// so the end arrives in any case.
#[derive(Default)]
struct WokenInTime {
    late: u32,
}

impl WokenInTime {
    /// Half of the longest time for which a sweeper sleeps.
    const LATE: Duration = Duration::from_millis(2500);

    /// Notes that the sweeper has done something for which it was woken at `since`. On a busy machine it may be late
    /// once or twice.
    #[track_caller]
    fn came(&mut self, since: Instant) {
        self.late += u32::from(since.elapsed() > Self::LATE);
        assert!(self.late < 4, "nothing wakes the sweeper");
    }
}

fn swept(name: &'static str) -> Builder<u64> {
    LeaseTable::builder().shards(1).sweeper(Sweeper::new().name(name))
}

#[test]
fn inv_28_it_is_woken_for_an_earlier_deadline() {
    let table = swept("t-woken").events(Causes::of(EndCause::Expired)).build().unwrap();
    let mut ends = table.subscribe(100).unwrap();
    let mut woken = WokenInTime::default();
    std::mem::forget(table.try_acquire(&0, holder(1), DAY).unwrap());
    for round in 1..=20_u64 {
        // So that the sweeper usually sleeps for as long as it can. The result does not depend on it.
        std::thread::sleep(5 * MS);
        let since = Instant::now();
        let lease = table.try_acquire(&round, holder(1), if round % 2 == 0 { DAY } else { 2 * MS });
        std::mem::forget(lease.unwrap());
        if round % 2 == 0 {
            std::thread::sleep(5 * MS);
            table.revoke(&round, Revoke::After(2 * MS)).unwrap();
        }
        let ended = ends.recv_timeout(LONG).expect("it expires long before tomorrow");
        assert_eq!((ended.key, ended.cause), (round, EndCause::Expired));
        woken.came(since);
    }
    assert!(table.inspect(&0).is_some());
}

#[test]
fn it_is_woken_for_the_listener() {
    let heard = Arc::new(AtomicU64::new(0));
    let hears = heard.clone();
    let table = swept("t-listener").listener(move |_| _ = hears.fetch_add(1, SeqCst));
    let table = table.build().unwrap();
    let mut woken = WokenInTime::default();
    for round in 1..=20 {
        std::thread::sleep(3 * MS);
        let since = Instant::now();
        drop(table.try_acquire(&1, holder(1), DAY).unwrap());
        wait_for("the listener", || heard.load(SeqCst) == round);
        woken.came(since);
    }
}

#[test]
fn inv_37_it_survives_callbacks_and_keys_that_panic() {
    let census = Census::new();
    let heard = Arc::new(AtomicU64::new(0));
    let hears = heard.clone();
    let clock = ManualClock::new();
    let table = LeaseTable::<Odd>::builder()
        .clock(clock.clone())
        .sweeper(Sweeper::new().name("t-panics"))
        .listener(move |ended| {
            hears.fetch_add(1, SeqCst);
            if ended.key.id % 3 == 0 {
                planned_panic();
            }
        })
        .build()
        .unwrap();
    let drops = AtomicU64::new(0);
    let (thread, dropped) = (std::thread::current().id(), Arc::new(AtomicU64::new(0)));
    let panicked = dropped.clone();
    census.plan(move |op, id| {
        let elsewhere = std::thread::current().id() != thread;
        if op == Op::Drop && elsewhere && id % 3 == 1 && drops.fetch_add(1, SeqCst) < 5 {
            panicked.fetch_add(1, SeqCst);
            planned_panic();
        }
    });
    for id in 0..50 {
        let lease = table.try_acquire(&Odd::new(id, &census), holder(1), 2 * MS).unwrap();
        if id % 2 == 0 { drop(lease) } else { std::mem::forget(lease) }
    }
    clock.advance(3 * MS);
    wait_for("all ends", || heard.load(SeqCst) == 50);
    assert!(dropped.load(SeqCst) > 0, "no drop panicked");
    census.unplan();
    std::mem::forget(table.try_acquire(&Odd::new(100, &census), holder(1), 2 * MS).unwrap());
    clock.advance(3 * MS);
    wait_for("one more", || heard.load(SeqCst) == 51);
    drop(table);
    wait_for("the keys", || census.alive() == 0);
    wait_for("its end", || threads_named("t-panics") == 0);
    census.assert_all_gone();
}

/// Returns a value for a listener to hold, and a weak reference that shows when the listener was dropped.
fn witness() -> (Arc<()>, Weak<()>) {
    let held = Arc::new(());
    let seen = Arc::downgrade(&held);
    (held, seen)
}

#[test]
fn inv_40_it_ends_with_the_table() {
    let (held, seen) = witness();
    let table = swept("t-ends").listener(move |_| _ = &held).build().unwrap();
    drop(table.try_acquire(&1, holder(1), DAY).unwrap());
    let other = table.clone();
    drop(table);
    std::thread::sleep(5 * MS);
    assert!(seen.upgrade().is_some(), "there is a handle");
    if cfg!(target_os = "linux") {
        wait_for("the thread's name", || threads_named("t-ends") == 1);
    }
    drop(other);
    wait_for("the table", || seen.upgrade().is_none());
    wait_for("the thread", || threads_named("t-ends") == 0);
}

#[test]
fn inv_40_also_if_the_last_handle_is_dropped_in_that_thread() {
    for expires in [false, true] {
        let (held, seen) = witness();
        let last: Arc<Mutex<Option<LeaseTable<u64>>>> = Arc::default();
        let drops = last.clone();
        let listener = move |_: &_| {
            let _ = &held;
            drop(drops.lock().unwrap().take());
        };
        let table = swept("t-itself").listener(listener).build().unwrap();
        *last.lock().unwrap() = Some(table.clone());
        let lease = table.try_acquire(&1, holder(1), if expires { 20 * MS } else { DAY }).unwrap();
        if expires {
            std::mem::forget(lease);
        } else {
            drop(lease);
        }
        drop(table);
        wait_for("the table", || seen.upgrade().is_none());
        wait_for("the thread", || threads_named("t-itself") == 0);
    }
}

#[test]
fn inv_39_a_lease_keeps_the_table_and_ends_it() {
    let (held, seen) = witness();
    let table = swept("t-lease").listener(move |_| _ = &held).build().unwrap();
    let lease = table.try_acquire_owned(&1, holder(1), DAY).unwrap();
    drop(table);
    std::thread::sleep(5 * MS);
    assert!(lease.check().is_ok() && seen.upgrade().is_some());
    drop(lease);
    wait_for("the table", || seen.upgrade().is_none());
    wait_for("the thread", || threads_named("t-lease") == 0);
}

#[test]
fn inv_40_a_table_that_is_dropped_at_once_leaves_no_thread() {
    for round in 0..rounds(300, 5000) {
        let table = swept("t-at-once").build().unwrap();
        if round % 3 == 0 {
            std::mem::forget(table.try_acquire(&1, holder(1), DAY).unwrap());
        }
        if round % 5 == 0 {
            std::thread::yield_now();
        }
    }
    wait_for("all threads", || threads_named("t-at-once") == 0);
}

/// A manual clock that counts how often it is read.
#[derive(Clone)]
struct Asked(ManualClock, Arc<AtomicU64>);

impl Clock for Asked {
    fn now(&self) -> u64 {
        self.1.fetch_add(1, SeqCst);
        self.0.now()
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn inv_20_it_does_not_spin_on_a_clock_that_stands_still() {
    for term in [TICK, 3 * MS, HOUR] {
        let asked = Asked(ManualClock::new(), Arc::default());
        let table =
            on_clock(asked.clone()).sweeper(Sweeper::new().name("t-manual")).build().unwrap();
        for key in 0..10 {
            std::mem::forget(table.try_acquire(&key, holder(1), term).unwrap());
        }
        let (begun, before) = (Instant::now(), asked.1.load(SeqCst));
        std::thread::sleep(200 * MS);
        let calls = asked.1.load(SeqCst) - before;
        // The sweeper sleeps for at least a millisecond. On a slow machine it reads the clock less often.
        // With an hour to go, it looks again only after some seconds.
        let within = begun.elapsed().as_millis() as u64 + 10;
        let most = if term == HOUR { 50 } else { 20 * within };
        assert!(calls < most, "{calls} readings, of {most}, with terms of {term:?}");
        assert_eq!(table.stats().expirations, 0);
        asked.0.advance(2 * term);
        if term < SEC {
            wait_for("the expirations", || table.stats().expirations == 10);
        }
    }
}

#[test]
fn inv_20_it_does_not_spin_at_the_end_of_the_clock() {
    for now in [u64::MAX - 1, u64::MAX] {
        let asked = Asked(ManualClock::new(), Arc::default());
        let builder = on_clock(asked.clone());
        let table = builder.sweeper(Sweeper::new().name("t-end")).build().unwrap();
        drop(table.try_acquire(&1, holder(1), TICK).unwrap());
        asked.0.set(now);
        std::thread::sleep(20 * MS);
        let (begun, before) = (Instant::now(), asked.1.load(SeqCst));
        std::thread::sleep(100 * MS);
        let calls = asked.1.load(SeqCst) - before;
        let most = 20 * (begun.elapsed().as_millis() as u64 + 10);
        assert!(calls < most, "{calls} readings, of {most}, at {now:#x}");
    }
}

#[test]
fn any_interval_and_budget_will_do() {
    assert_ne!(Sweeper::new().interval(SEC), Sweeper::new());
    assert_ne!(Sweeper::new().budget(1), Sweeper::new());
    for interval in [Duration::ZERO, Duration::from_nanos(1), MS, 20 * MS] {
        for budget in [0, 1, usize::MAX] {
            let sweeper = Sweeper::new().interval(interval).budget(budget).name("t-any");
            let table = LeaseTable::<u64>::builder().sweeper(sweeper).build().unwrap();
            for key in 0..200 {
                std::mem::forget(table.try_acquire(&key, holder(1), MS).unwrap());
            }
            wait_for("the expirations", || table.stats().expirations == 200);
        }
    }
    // A sweeper that sleeps for ever does no harm, and can be ended.
    let sweeper = Sweeper::new().interval(Duration::MAX).name("t-any");
    let table = LeaseTable::<u64>::builder().sweeper(sweeper).build().unwrap();
    drop(table.try_acquire(&1, holder(1), MS).unwrap());
    drop(table);
    wait_for("all threads", || threads_named("t-any") == 0);
}
