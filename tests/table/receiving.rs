//! Threads and tasks that wait for the ends of leases.
//!
//! - 20: the clock is frozen. Time-outs still work.
//! - 31: a task polls again with another waker. The new one is woken.
//! - 32: a waker panics, or uses the table. Other readers are still woken.
//! - 40: the table is dropped. All readers that wait learn this.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, RawWaker, RawWakerVTable, Wake, Waker};
use std::time::Duration;

use crate::support::ends::{received, sweep_all};
use crate::support::keys::planned_panic;
use crate::support::table::*;
use crate::support::threads::{spawn, spawn_in};
use futures_core::Stream;
use leasehold::RecvTimeoutError;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, Subscription};

/// A waker that counts its calls, and then calls `and`.
struct Counting {
    wakes: AtomicU64,
    and: Box<dyn Fn() + Send + Sync>,
}

impl Counting {
    fn new(and: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { wakes: AtomicU64::new(0), and: Box::new(and) })
    }

    fn wakes(&self) -> u64 {
        self.wakes.load(SeqCst)
    }
}

impl Wake for Counting {
    fn wake(self: Arc<Self>) {
        self.wakes.fetch_add(1, SeqCst);
        (self.and)();
    }
}

fn table_with_ends() -> (Table, ManualClock, Subscription<u64>) {
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let ends = table.subscribe(100).unwrap();
    (table, clock, ends)
}

fn end(table: &Table, key: u64) {
    table.try_acquire(&key, holder(1), SEC).unwrap().release().unwrap();
}

fn is_pending(ends: &mut Subscription<u64>, waker: &Arc<Counting>) -> bool {
    let waker = Waker::from(waker.clone());
    Pin::new(ends).poll_next(&mut Context::from_waker(&waker)).is_pending()
}

#[test]
fn inv_31_the_newest_waker_is_woken_and_no_other() {
    let (table, clock, mut ends) = table_with_ends();
    let wakers = [(); 3].map(|()| Counting::new(|| {}));
    for waker in &wakers {
        assert!(is_pending(&mut ends, waker));
    }
    end(&table, 1);
    end(&table, 2);
    assert_eq!(wakers.each_ref().map(|waker| waker.wakes()), [0, 0, 1], "once, until it polls");
    assert_eq!(received(&mut ends).len(), 2);
    // Also by a sweep.
    assert!(is_pending(&mut ends, &wakers[0]));
    std::mem::forget(table.try_acquire(&1, holder(1), SEC).unwrap());
    clock.advance(2 * SEC);
    sweep_all(&table, 10);
    assert_eq!(wakers.each_ref().map(|waker| waker.wakes()), [1, 0, 1]);
    assert!(!is_pending(&mut ends, &wakers[1]));
    assert!(is_pending(&mut ends, &wakers[1]));
    drop(ends);
    end(&table, 3);
    assert_eq!(wakers[1].wakes(), 0, "it does not wait any more");
    assert!(wakers.iter().all(|waker| Arc::strong_count(waker) == 1), "wakers are kept");
}

#[test]
fn inv_32_a_waker_that_panics_does_no_harm() {
    let (table, clock, mut ends) = table_with_ends();
    let mut other = table.subscribe(100).unwrap();
    let bad = Counting::new(|| planned_panic());
    let good = Counting::new(|| {});
    for round in 1..=10 {
        assert!(is_pending(&mut ends, &bad) && is_pending(&mut other, &good));
        if round % 2 == 0 {
            end(&table, round);
        } else {
            std::mem::forget(table.try_acquire(&round, holder(1), SEC).unwrap());
            clock.advance(2 * SEC);
            assert_eq!(sweep_all(&table, 10).expired, 1);
        }
        assert_eq!((bad.wakes(), good.wakes()), (round, round));
        assert_eq!((received(&mut ends).len(), received(&mut other).len()), (1, 1));
    }
    assert!(is_pending(&mut ends, &bad));
    drop(table);
    assert_eq!(bad.wakes(), 11);
}

#[test]
fn inv_32_a_waker_may_use_the_table() {
    let (table, clock, mut ends) = table_with_ends();
    let mine = table.clone();
    let waker = Counting::new(move || {
        // Grants, releases, replaces pages, sweeps and subscribes.
        churn(&mine, 1000, 2 * SLOTS);
        let mut ends = mine.subscribe(10).unwrap();
        end(&mine, 5000);
        assert_eq!(received(&mut ends).len(), 1);
        assert!(mine.sweep(10).map_or(true, |swept| swept.panics == 0));
    });
    assert!(is_pending(&mut ends, &waker));
    end(&table, 1);
    assert_eq!((waker.wakes(), ends.lost()), (1, (1 + 2 * SLOTS + 1).saturating_sub(100)));
    received(&mut ends);
    assert!(is_pending(&mut ends, &waker));
    std::mem::forget(table.try_acquire(&1, holder(1), SEC).unwrap());
    clock.advance(2 * SEC);
    sweep_all(&table, 10);
    assert_eq!(waker.wakes(), 2);
}

/// A waker that panics when it is cloned.
fn panics_when_cloned() -> Waker {
    const TABLE: RawWakerVTable = RawWakerVTable::new(|_| planned_panic(), |_| {}, |_| {}, |_| {});
    // SAFETY: none of its functions uses the pointer.
    unsafe { Waker::from_raw(RawWaker::new(std::ptr::null(), &TABLE)) }
}

/// A waker that panics when it is dropped.
fn panics_when_dropped() -> Waker {
    const TABLE: RawWakerVTable =
        RawWakerVTable::new(|p| RawWaker::new(p, &TABLE), |_| {}, |_| {}, |_| planned_panic());
    // SAFETY: none of its functions uses the pointer.
    unsafe { Waker::from_raw(RawWaker::new(std::ptr::null(), &TABLE)) }
}

#[test]
fn inv_32_a_waker_that_panics_when_its_reader_clones_or_drops_it() {
    let (table, _clock, mut ends) = table_with_ends();
    let good = Counting::new(|| {});
    let waker = panics_when_cloned();
    let poll = || Pin::new(&mut ends).poll_next(&mut Context::from_waker(&waker)).is_pending();
    assert!(catch_unwind(AssertUnwindSafe(poll)).is_err());
    assert!(is_pending(&mut ends, &good));
    end(&table, 1);
    assert_eq!((good.wakes(), received(&mut ends).len()), (1, 1));

    let waker = std::mem::ManuallyDrop::new(panics_when_dropped());
    assert!(Pin::new(&mut ends).poll_next(&mut Context::from_waker(&waker)).is_pending());
    // The second poll replaces the waker, and drops it. The panic reaches the caller of that poll.
    assert!(catch_unwind(AssertUnwindSafe(|| is_pending(&mut ends, &good))).is_err());
    assert!(is_pending(&mut ends, &good));
    end(&table, 2);
    assert_eq!((good.wakes(), received(&mut ends).len()), (2, 1));
}

#[test]
fn a_thread_that_waits_is_woken_by_the_end_of_a_lease() {
    let (table, clock, _) = table_with_ends();
    // It has room for all ends, in case that the reader does not run for a while.
    let mut ends = table.subscribe(200).unwrap();
    std::thread::scope(|s| {
        let reader = spawn_in(s, move || (0..200).map(|_| ends.recv().unwrap().key).sum::<u64>());
        for key in 0..200 {
            if key % 2 == 0 {
                end(&table, key);
            } else {
                std::mem::forget(table.try_acquire(&key, holder(1), SEC).unwrap());
                clock.advance(2 * SEC);
                sweep_all(&table, 10);
            }
            if key % 10 == 0 {
                // So that the reader sleeps now and then. The result does not depend on it.
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        assert_eq!(reader.join().unwrap(), 199 * 100);
    });
}

#[test]
fn inv_40_readers_that_wait_learn_that_the_table_was_dropped() {
    let (table, _clock, mut ends) = table_with_ends();
    let waker = Counting::new(|| {});
    let mut task = table.subscribe(10).unwrap();
    assert!(is_pending(&mut task, &waker));
    let reader = spawn(move || (ends.recv().map(|ended| ended.key), ends.recv()));
    end(&table, 1);
    drop(table);
    assert_eq!(reader.join().unwrap(), (Some(1), None));
    assert_eq!(waker.wakes(), 1);
    let noop = &mut Context::from_waker(Waker::noop());
    assert!(
        matches!(Pin::new(&mut task).poll_next(noop), Poll::Ready(Some(ended)) if ended.key == 1)
    );
    assert!(matches!(Pin::new(&mut task).poll_next(noop), Poll::Ready(None)));
    assert!(
        matches!(Pin::new(&mut task).poll_next(noop), Poll::Ready(None)),
        "the stream stays at its end"
    );
}

#[test]
fn inv_20_time_outs_fire_by_the_systems_clock() {
    let (table, _clock, mut ends) = table_with_ends();
    for timeout in [Duration::ZERO, Duration::from_nanos(1), Duration::from_millis(20)] {
        let begun = std::time::Instant::now();
        assert_eq!(ends.recv_timeout(timeout), Err(RecvTimeoutError::Timeout));
        assert!(begun.elapsed() >= timeout);
    }
    end(&table, 1);
    assert!(
        ends.recv_timeout(Duration::ZERO).is_ok(),
        "an end that has arrived comes before the time-out"
    );
    end(&table, 2);
    assert!(ends.recv_timeout(Duration::MAX).is_ok());
}

/// The methods of a stream come from its traits, such as `futures::StreamExt`. No inherent method hides them.
#[test]
fn a_subscription_can_be_awaited() {
    fn assert_stream<T: Stream + Unpin + Send>(_: &T) {}
    let (table, _clock, mut ends) = table_with_ends();
    assert_stream(&ends);
    let waker = Counting::new(|| {});
    let waker_of = Waker::from(waker.clone());
    let cx = &mut Context::from_waker(&waker_of);
    {
        let mut dropped = pin!(ends.recv_async());
        assert!(dropped.as_mut().poll(cx).is_pending());
        end(&table, 1);
    }
    assert_eq!(waker.wakes(), 1);
    let next = pin!(ends.recv_async()).poll(cx);
    assert!(matches!(next, Poll::Ready(Some(ended)) if ended.key == 1), "it was not lost");
    drop(table);
    assert!(matches!(pin!(ends.recv_async()).poll(cx), Poll::Ready(None)));
}

#[test]
fn a_reader_is_woken_by_a_release_an_expiry_and_the_drop_of_the_table() {
    let (table, clock, mut ends) = table_with_ends();
    let waker = Counting::new(|| ());
    assert!(is_pending(&mut ends, &waker));
    end(&table, 1);
    received(&mut ends);
    assert!(is_pending(&mut ends, &waker));
    std::mem::forget(table.try_acquire(&1, holder(1), SEC).unwrap());
    clock.advance(2 * SEC);
    sweep_all(&table, 10);
    received(&mut ends);
    assert!(is_pending(&mut ends, &waker));
    drop(table);
    assert_eq!(waker.wakes(), 3);
}
