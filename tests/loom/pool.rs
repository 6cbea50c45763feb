//! Loom models of the thread pool, with its real workers and supervisor. A lost wake-up shows as a deadlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::Wake;
use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::pool::{Pool, PoolError};
use leasehold::table::LeaseTable;

use crate::claims::{Signal, block_on};
use crate::support::{Identity, TERM, Table, explore};

fn pool(threads: usize) -> (Pool, ManualClock, Table) {
    let clock = ManualClock::new();
    let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
    let table = table.sweep_by_hand().build().unwrap();
    let pool = Pool::builder(threads, TERM).clock_of(&Leases::from(table.clone()));
    (pool.build().unwrap(), clock, table)
}

fn expire(clock: &ManualClock, table: &Table) {
    clock.advance(TERM * 2);
    // Loom does not see the clock, and would let the sweep miss a timer that was set before the jump.
    loom::sync::atomic::fence(SeqCst);
    let _ = table.sweep(usize::MAX).unwrap();
}

/// Counts its drops.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_add(1, SeqCst);
    }
}

#[test]
fn a_closure_wakes_a_worker_that_is_going_idle() {
    explore(3, &["done"], |outcomes| {
        let (pool, ..) = pool(1);
        for number in [1, 2] {
            assert_eq!(block_on(pool.run(move |_| number)), Ok(number));
        }
        block_on(pool.shutdown(Duration::MAX));
        outcomes.reach("done");
    });
}

#[test]
fn a_closure_gets_a_second_thread_while_the_first_is_busy() {
    explore(2, &["done"], |outcomes| {
        let ((pool, ..), signal) = (pool(2), Arc::new(Signal::default()));
        let same = signal.clone();
        let first = pool.run(move |_| signal.wait());
        // So that the first schedules have the supervisor asleep, and not still starting.
        (0..2).for_each(|_| loom::thread::yield_now());
        let runs = [first, pool.run(|_| same.wake())];
        assert_eq!(runs.map(block_on), [Ok(()), Ok(())]);
        block_on(pool.shutdown(Duration::MAX));
        outcomes.reach("done");
    });
}

#[test]
fn a_result_races_with_its_expiry() {
    explore(2, &["returned", "hung"], |outcomes| {
        let ((pool, clock, table), drops) = (pool(1), Arc::new(AtomicUsize::new(0)));
        let (started, result) = (Arc::new(Signal::default()), Counted(drops.clone()));
        let (start, lease) = (started.clone(), Arc::new(std::sync::OnceLock::new()));
        let kept = lease.clone();
        let run = pool.run_keyed(1, move |work| {
            kept.set(work.clone()).unwrap();
            start.wake();
            // A point at which loom can switch threads before the worker reads the clock.
            let _ = work.check();
            result
        });
        started.wait();
        expire(&clock, &table);
        let cause = lease.get().unwrap().check().unwrap_err().cause;
        let outcome = block_on(run);
        // The caller and the closure are told the same, and the key is free by then.
        assert_eq!(pool.stats().running, 0);
        match &outcome {
            Ok(_) => assert_eq!((cause, drops.load(SeqCst)), (leasehold::Cause::Released, 0)),
            Err(error) => assert_eq!((cause, error), (leasehold::Cause::Expired, &PoolError::Hung)),
        }
        outcomes.reach(if outcome.is_ok() { "returned" } else { "hung" });
        block_on(pool.shutdown(Duration::MAX));
    });
}

#[test]
fn a_hang_is_found_whenever_the_supervisor_scans() {
    explore(2, &["hung"], |outcomes| {
        let (pool, clock, table) = pool(1);
        let [started, released] = [(); 2].map(|()| Arc::new(Signal::default()));
        let (start, release) = (started.clone(), released.clone());
        let run = pool.run(move |_| (start.wake(), released.wait()));
        started.wait();
        expire(&clock, &table);
        assert_eq!(block_on(run), Err(PoolError::Hung));
        release.wake();
        block_on(pool.shutdown(Duration::MAX));
        outcomes.reach("hung");
    });
}

#[test]
fn a_start_races_with_the_deadline_of_a_shutdown() {
    explore(2, &["returned", "interrupted", "closed"], |outcomes| {
        let ((pool, ..), starts) = (pool(1), Arc::new(AtomicUsize::new(0)));
        let (counter, dropped) = (starts.clone(), Arc::new(Signal::default()));
        let captured = WakeOnDrop(dropped.clone());
        let run = pool.run(move |_| _ = (counter.fetch_add(1, SeqCst), &captured));
        block_on(pool.shutdown(Duration::ZERO));
        dropped.wait();
        let (name, has_started) = match block_on(run) {
            Ok(()) => ("returned", 1),
            Err(PoolError::Interrupted) => ("interrupted", 1),
            Err(PoolError::Closed) => ("closed", 0),
            Err(other) => panic!("{other}"),
        };
        assert_eq!(starts.load(SeqCst), has_started, "{name}");
        outcomes.reach(name);
    });
}

struct WakeOnDrop(Arc<Signal>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.clone().wake();
    }
}
