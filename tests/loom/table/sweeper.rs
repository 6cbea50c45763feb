//! The sweeper's thread. A model has no time, so the thread sleeps until it is woken. A lost wake-up is a deadlock,
//! which loom reports.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::{Builder, Causes, EndCause, LeaseTable, Sweeper};
use loom::thread::{self, Thread, ThreadId};

use super::waiters::block_on;
use crate::owned::OwningResource;
use crate::support::{Identity, Outcomes, TERM, explore, holder, keys};

/// A clock by which the sweeper's thread is ahead of all others, as if these were suspended after they had read the
/// clock. So the leases that they grant are over when the sweeper finds them, and it never waits for time to pass.
#[derive(Clone)]
struct Ahead {
    behind: Arc<Mutex<Vec<ThreadId>>>,
    by: u64,
}

impl Ahead {
    fn new(by: Duration) -> Self {
        let behind = Arc::default();
        let clock = Self { behind, by: ManualClock::new().rate().ticks_floor(by) };
        clock.stay_behind();
        clock
    }

    /// Makes the calling thread read the earlier time.
    fn stay_behind(&self) {
        self.behind.lock().unwrap().push(thread::current().id());
    }
}

impl Clock for Ahead {
    fn now(&self) -> u64 {
        let behind = self.behind.lock().unwrap().contains(&thread::current().id());
        if behind { 0 } else { self.by }
    }

    fn rate(&self) -> TickRate {
        ManualClock::new().rate()
    }
}

type Table<C> = LeaseTable<u64, Identity, C>;

fn builder<C: Clock>(clock: C) -> Builder<u64, Identity, C> {
    let builder = LeaseTable::builder().shards(1).retention(TERM * 1000);
    let sweeper = Sweeper::new().interval(Duration::ZERO);
    builder.hasher(Identity).sweeper(sweeper).clock(clock)
}

/// Counts the ends that the listener receives, and wakes the thread that waits for one.
#[derive(Clone)]
struct Ended(Arc<(AtomicU64, Thread)>);

impl Ended {
    fn new() -> Self {
        Self(Arc::new((AtomicU64::new(0), thread::current())))
    }

    fn count(&self) {
        self.0.0.fetch_add(1, Ordering::Relaxed);
        self.0.1.unpark();
    }

    /// Waits for an end, in the thread that made this.
    fn wait(&self) {
        while self.0.0.load(Ordering::Relaxed) == 0 {
            thread::park();
        }
    }
}

/// Returns a table with a sweeper, which reports ends of one cause to a listener.
fn reporting<C: Clock>(cause: EndCause, capacity: usize, clock: C) -> (Table<C>, Ended) {
    let ended = Ended::new();
    let listener = ended.clone();
    let builder = builder(clock).capacity(capacity).events(Causes::of(cause));
    (builder.listener(move |_| listener.count()).build().unwrap(), ended)
}

/// Notes what the sweeper does when the interesting part of the model begins.
fn reach<C: Clock>(outcomes: &Outcomes, table: &Table<C>) {
    outcomes.reach(if table.sweeper_sleeps() { "asleep" } else { "awake" });
}

/// A lease is granted that ends before the sweeper would wake (P13).
#[test]
fn grant_against_falling_asleep() {
    explore(2, &["awake", "asleep"], |outcomes| {
        let (table, ended) = reporting(EndCause::Expired, 1, Ahead::new(TERM * 2));
        let resource = table.resource(&1).unwrap();
        reach(outcomes, &table);
        resource.try_acquire(holder(1), TERM).unwrap().into_grant();
        ended.wait();
    });
}

/// The same for a table that the shared thread sweeps. That thread hands over leases that expire.
#[test]
fn grant_against_the_shared_thread_falling_asleep() {
    explore(1, &["awake", "asleep"], |outcomes| {
        let builder = LeaseTable::<u64>::builder().shards(1).retention(TERM * 1000);
        let table = builder.hasher(Identity).clock(Ahead::new(TERM * 2)).build().unwrap();
        let wait_for_expiration = |key| {
            table.try_acquire(&key, holder(1), TERM).unwrap().into_grant();
            block_on(table.queued(&key, holder(2), TERM * 4)).unwrap().release().unwrap();
        };
        // The first request that waits starts the sweeper.
        wait_for_expiration(1);
        reach(outcomes, &table);
        wait_for_expiration(1);
    });
}

/// The same, but the grant also inserts the key, and splits its page. A half is filed when it is opened.
#[test]
fn split_against_falling_asleep() {
    let ([first, third], [second]) = (keys("1"), keys("0"));
    explore(1, &["awake", "asleep"], move |outcomes| {
        let (table, ended) = reporting(EndCause::Expired, 1, Ahead::new(TERM * 2));
        let before = table.place_of(&first).page;
        table.try_acquire(&first, holder(1), TERM * 4).unwrap().into_grant();
        table.try_acquire(&second, holder(1), TERM * 4).unwrap().into_grant();
        reach(outcomes, &table);
        table.try_acquire(&third, holder(1), TERM).unwrap().into_grant();
        assert_ne!(table.place_of(&third).page, before, "it is in a half");
        ended.wait();
    });
}

/// Two threads file one page. One puts it on the stack, and the other only makes it due earlier. The sweeper must be
/// woken for the earlier tick, even if it would wake before the later one.
#[test]
fn two_filers_against_falling_asleep() {
    let ([first, second], [other]) = (keys("1"), keys("0"));
    explore(1, &["reported"], move |outcomes| {
        let clock = Ahead::new(TERM * 2);
        // One page for each half.
        let (table, ended) = reporting(EndCause::Expired, 2, clock.clone());
        let [one, three] = [first, second].map(|key| table.resource(&key).unwrap());
        table.try_acquire(&other, holder(9), TERM * 3).unwrap().into_grant();
        let pages = [first, second, other].map(|key| table.place_of(&key).page);
        assert!(pages[0] == pages[1] && pages[0] != pages[2]);
        // The sweeper has found these leases, and sleeps until the lease in the other page is over.
        while !table.sweeper_sleeps() {
            thread::yield_now();
        }
        let thread = thread::spawn(move || {
            clock.stay_behind();
            three.try_acquire_owned(holder(2), TERM).unwrap().into_grant();
        });
        one.try_acquire(holder(1), TERM * 4).unwrap().into_grant();
        // Before the join, because the listener unparks this thread, and loom would mistake that for the end of the
        // other one.
        ended.wait();
        thread.join().unwrap();
        outcomes.reach("reported");
    });
}

/// A thread ends a lease, and the sweeper reports the end to the listener.
#[test]
fn release_against_falling_asleep() {
    explore(2, &["awake", "asleep"], |outcomes| {
        let (table, ended) = reporting(EndCause::Released, 1, ManualClock::new());
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        reach(outcomes, &table);
        lease.release().unwrap();
        ended.wait();
    });
}

/// The thread ends when the table is dropped. Loom waits for it.
#[test]
fn drop_against_falling_asleep() {
    explore(3, &["awake", "asleep"], |outcomes| {
        let table = builder(ManualClock::new()).build().unwrap();
        table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
        // Otherwise the first schedule drops the table before the sweeper has done anything that loom could reorder.
        thread::yield_now();
        reach(outcomes, &table);
        drop(table);
    });
}
