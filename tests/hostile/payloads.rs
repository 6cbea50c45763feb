//! The user's code panics with a value that panics again when it is dropped. That does no more harm than any other
//! panic.

use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::{Context, Wake, Waker};

use crate::support::ends::{received, sweep_all};
use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::table::*;
use futures_core::Stream;
use leasehold::clock::ManualClock;
use leasehold::table::Causes;

struct Bomb;

impl Drop for Bomb {
    fn drop(&mut self) {
        planned_panic();
    }
}

fn explode() -> ! {
    resume_unwind(Box::new(Bomb))
}

impl Wake for Bomb {
    fn wake(self: Arc<Self>) {
        // Forgotten, because only the payload of the panic shall be dropped.
        std::mem::forget(self);
        explode();
    }
}

#[test]
fn all_ends_are_reported_to_a_listener() {
    let (clock, calls) = (ManualClock::new(), Arc::new(AtomicU64::new(0)));
    let counts = calls.clone();
    let table: Table = build(&clock, |setup| {
        setup.shards(1).sweep_by_hand().listener(move |_| {
            counts.fetch_add(1, SeqCst);
            explode();
        })
    });
    for key in 0..20 {
        let lease = table.try_acquire(&key, holder(1), SEC).unwrap();
        if key < 10 { drop(lease) } else { std::mem::forget(lease) }
    }
    clock.advance(2 * SEC);
    assert_eq!(sweep_all(&table, 100).panics, 20);
    assert_eq!(calls.load(SeqCst), 20);
}

#[test]
fn an_end_is_reported_to_all_readers() {
    let table: Table =
        build(&ManualClock::new(), |setup| setup.sweep_by_hand().events(Causes::ALL));
    let mut readers = [1, 2, 3].map(|_| table.subscribe(10).unwrap());
    let waker = Waker::from(Arc::new(Bomb));
    for reader in &mut readers {
        assert!(Pin::new(reader).poll_next(&mut Context::from_waker(&waker)).is_pending());
    }
    drop(table.try_acquire(&1, holder(1), SEC).unwrap());
    for reader in &mut readers {
        assert_eq!((received(reader).len(), reader.lost()), (1, 0));
    }
    std::mem::forget(waker);
}

#[test]
fn a_key_that_cannot_be_cloned_for_one_reader_is_reported_to_the_next() {
    let census = Census::new();
    let table: Table<Odd> =
        build(&ManualClock::new(), |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let mut readers = [table.subscribe(10).unwrap(), table.subscribe(10).unwrap()];
    let lease = table.try_acquire(&Odd::new(1, &census), holder(1), SEC).unwrap();
    let clones = AtomicU64::new(0);
    census.plan(move |op, _| {
        // The first clone is for the report itself.
        if op == Op::Clone && clones.fetch_add(1, SeqCst) == 1 {
            explode();
        }
    });
    lease.release().unwrap();
    census.unplan();
    assert_eq!(readers.each_mut().map(|reader| received(reader).len()), [0, 1]);
}

#[test]
fn a_sweep_goes_on_after_a_key_that_cannot_be_cloned() {
    let (census, clock) = (Census::new(), ManualClock::new());
    let table: Table<Odd> =
        build(&clock, |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let _ends = table.subscribe(100).unwrap();
    let keys = SLOTS / 2;
    for id in 0..keys {
        std::mem::forget(table.try_acquire(&Odd::new(id, &census), holder(1), SEC).unwrap());
    }
    clock.advance(2 * SEC);
    census.plan(|op, id| {
        if op == Op::Clone && id == 0 {
            explode()
        }
    });
    let done = sweep_all(&table, 100);
    assert_eq!((done.expired, done.panics), (keys - 1, 1));
    census.unplan();
}

#[test]
fn a_sweep_survives_a_page_that_cannot_be_replaced() {
    let (census, clock) = (Census::new(), ManualClock::new());
    let table: Table<Odd> = build(&clock, |setup| setup.shards(1).sweep_by_hand());
    let held = table.try_acquire(&Odd::new(0, &census), holder(1), DAY).unwrap();
    drop(table.try_acquire(&Odd::new(1, &census), holder(1), SEC).unwrap());
    sweep_all(&table, 100);
    clock.advance(HOUR);
    census.plan(|op, _| {
        if op == Op::Clone {
            explode();
        }
    });
    assert_eq!(sweep_all(&table, 100).panics, 1);
    census.unplan();
    clock.advance(HOUR);
    sweep_all(&table, 100);
    assert_eq!(table.resource_count(), 1, "the idle one is forgotten after all");
    assert_eq!(held.check(), Ok(held.token()));
}
