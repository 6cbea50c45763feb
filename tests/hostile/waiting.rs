//! Requests that wait, while the user's code does its worst: keys and clocks that panic or use the table, wakers that
//! block, and terms that are too short.
//!
//! - 16: a term counts from the hand-over, also if a key was slow before it.
//! - 32: no lock and no pin is held while a waker runs or a key is dropped. Waiters behind a bad waker are still woken.
//! - 37, 38: if something panics, the end of the lease is still reported, and its resource goes to the next waiter.
//! - 20, 21: if terms are too short for several leases, the request still ends in time, and each poll returns.

use crate::support::channel::{Receiver, Sender, channel};
use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::table::{AnyTable, TERM, Table, build, last_of_its_slot, on_clock};
use crate::support::threads::{spawn, spawn_in};
use leasehold::Leases;
use leasehold::clock::*;
use leasehold::table::*;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// A release clones the key to bury the slot. If the slot is then not buried, the clone is dropped without the lock.
#[test]
fn no_key_is_dropped_under_the_wait_lock() {
    let table: Table<Odd> = build(&ManualClock::new(), |setup| setup.sweep_by_hand());
    let census = Census::new();
    let key = Arc::new(Odd::new(1, &census));
    let grant = last_of_its_slot(&table, &key).into_grant();
    let mut next = pin!(table.queued(&*key, HolderId::mint(), TERM));
    assert!(poll(next.as_mut()).is_pending());
    let (inner, calls, (report, was_free)) = (table.clone(), AtomicU64::new(0), channel());
    let is_call = move |n| calls.compare_exchange(n, n + 1, SeqCst, SeqCst).is_ok();
    census.plan(move |op, _| {
        if op == Op::Clone && is_call(0) {
            // Renews the lease between the release's look at the word and its compare-exchange.
            inner.renew(grant, 2 * TERM).unwrap();
        } else if op == Op::Drop && is_call(1) {
            let (table, key, (sender, receiver)) = (inner.clone(), key.clone(), channel());
            spawn(move || sender.send(table.waiters(&*key).is_empty()));
            report.send(receiver.recv_timeout(PATIENCE).is_ok()).unwrap();
        }
    });
    table.release(grant).unwrap();
    assert!(was_free.try_recv().expect("a key was dropped"), "the wait lock was held meanwhile");
}

/// A clock that advances by a tick with each reading.
struct Hasty(AtomicU64);
impl Clock for Hasty {
    fn now(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
    fn rate(&self) -> TickRate {
        TickRate::from_nanos(1_000).unwrap()
    }
}

fn hasty() -> AnyTable {
    on_clock(Hasty(AtomicU64::new(1))).sweep_by_hand().build().unwrap()
}

#[test]
fn a_request_for_several_leases_ends_in_time_if_the_terms_are_short() {
    let (sender, receiver) = channel();
    spawn(move || {
        let table = hasty();
        let me = Leases::from(table).holder("hasty", Duration::from_micros(100));
        let got = me.acquire_all(0..100).timeout(Duration::from_millis(1)).wait();
        sender.send(got.is_ok())
    });
    assert!(receiver.recv_timeout(PATIENCE).is_ok(), "a time-out of a millisecond never ends");
}

#[test]
fn a_poll_for_several_leases_returns_if_the_terms_are_short() {
    let (sender, receiver) = channel();
    spawn(move || {
        let table = hasty();
        let me = Leases::from(table).holder("hasty", Duration::from_micros(100));
        let mut all = pin!(me.acquire_all(0..100));
        sender.send(poll(all.as_mut()).is_ready())
    });
    assert!(receiver.recv_timeout(PATIENCE).is_ok(), "one poll never returns");
}

/// A clock that panics once, in the sweeper's thread.
struct Bad(StdClock, Arc<AtomicBool>);
impl Clock for Bad {
    fn now(&self) -> u64 {
        if std::thread::current().name() == Some("leasehold-sweeper")
            && self.1.swap(false, Ordering::Relaxed)
        {
            panic!("bad clock");
        }
        self.0.now()
    }
    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn a_waiter_survives_one_panic_in_the_sweeper() {
    let bad = Arc::new(AtomicBool::new(true));
    let table = on_clock(Bad(StdClock::new(), bad)).build().unwrap();
    std::mem::forget(table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5)));
    let me = Leases::from(table.clone()).holder("ann", Duration::from_secs(5));
    let got = me.acquire(1).timeout(PATIENCE).wait();
    let late = table.stats();
    assert!(got.is_ok(), "{got:?} {late:?}");
    assert!(late.hand_overs > 0, "the request found it free only at its time-out: {late:?}");
}

/// A panic's payload that panics again when it is dropped.
struct Bomb;
impl Drop for Bomb {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            panic!("dropped");
        }
    }
}
struct Bombs;
impl std::task::Wake for Bombs {
    fn wake(self: Arc<Self>) {
        std::panic::panic_any(Bomb);
    }
}
struct Flag(AtomicBool);
impl std::task::Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn close_also_wakes_a_waiter_behind_a_bad_waker() {
    let table: LeaseTable<u64> = LeaseTable::builder().sweep_by_hand().build().unwrap();
    let term = Duration::from_secs(5);
    let _lease = table.try_acquire(&1, HolderId::mint(), term).unwrap();
    let mut bad = pin!(table.queued(&1, HolderId::mint(), term));
    let mut good = pin!(table.queued(&1, HolderId::mint(), term));
    let flag = Arc::new(Flag(AtomicBool::new(false)));
    assert!(bad.as_mut().poll(&mut Context::from_waker(&Arc::new(Bombs).into())).is_pending());
    assert!(good.as_mut().poll(&mut Context::from_waker(&flag.clone().into())).is_pending());
    let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| table.close()));
    assert!(flag.0.load(Ordering::Relaxed), "the second was not woken");
}

/// A clock that panics when the flag is set.
struct Armed(ManualClock, Arc<AtomicBool>);
impl Clock for Armed {
    fn now(&self) -> u64 {
        assert!(!self.1.swap(false, Ordering::Relaxed), "bad clock");
        self.0.now()
    }
    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn a_lease_is_passed_on_if_the_clock_panics_in_the_poll_that_receives_it() {
    let bad = Arc::new(AtomicBool::new(false));
    let clock = Armed(ManualClock::new(), bad.clone());
    let table = on_clock(clock).sweep_by_hand().build().unwrap();
    let term = Duration::from_secs(3600);
    let lease = table.try_acquire(&1, HolderId::mint(), term).unwrap();
    let mut first = Box::pin(table.queued(&1, HolderId::mint(), term));
    assert!(poll(first.as_mut()).is_pending());
    lease.release().unwrap();
    bad.store(true, Ordering::Relaxed);
    let polled = std::panic::AssertUnwindSafe(|| poll(first.as_mut()).is_ready());
    assert!(std::panic::catch_unwind(polled).is_err());
    drop(first);
    assert!(
        table.inspect(&1).is_none(),
        "the lease was lost with the request, and is held for an hour"
    );
}

#[test]
fn an_end_is_reported_if_the_queue_cannot_be_moved() {
    let (clock, census) = (ManualClock::new(), Census::new());
    let table: Table<Odd> =
        build(&clock, |setup| setup.events(Causes::of(EndCause::Revoked)).sweep_by_hand());
    let mut ends = table.subscribe(10).unwrap();
    let key = Odd::new(1, &census);
    let lease = last_of_its_slot(&table, &key);
    let mut next = pin!(table.queued(&key, HolderId::mint(), TERM));
    assert!(poll(next.as_mut()).is_pending());
    // The first two clones are for the report and for the buried slot. The third is for the new slot, and panics.
    let clones = AtomicU64::new(0);
    census.plan(move |op, _| {
        if op == Op::Clone && clones.fetch_add(1, SeqCst) == 2 {
            planned_panic();
        }
    });
    let revoked = std::panic::AssertUnwindSafe(|| table.revoke(&key, Revoke::Now));
    assert!(std::panic::catch_unwind(revoked).is_err());
    assert!(lease.check().is_err(), "it is over");
    assert!(ends.try_recv().is_some(), "the end was not reported: {:?}", table.stats());
}

/// A slow clone of the key does not shorten the term.
#[test]
fn a_term_counts_from_the_hand_over() {
    let (clock, census) = (ManualClock::new(), Census::new());
    let table: Table<Odd> = build(&clock, |setup| setup.sweep_by_hand());
    let _ends = table.subscribe(10).unwrap();
    let (key, term) = (Odd::new(1, &census), Duration::from_secs(5));
    let lease = table.try_acquire(&key, HolderId::mint(), term).unwrap();
    let mut next = Box::pin(table.queued(&key, HolderId::mint(), term));
    assert!(poll(next.as_mut()).is_pending());
    let is_first = AtomicBool::new(true);
    census.plan(move |op, _| {
        if op == Op::Clone && is_first.swap(false, SeqCst) {
            clock.advance(Duration::from_secs(4));
        }
    });
    lease.release().unwrap();
    let Poll::Ready(Ok(lease)) = poll(next.as_mut()) else { panic!("not granted") };
    assert_eq!(lease.remaining(), term);
}

/// A request finds an expired lease, and wakes the next waiter. While that waker blocks, pages must be used again.
#[test]
fn no_pin_is_held_while_a_waker_runs() {
    crate::support::own_process!();
    struct Blocks(std::sync::Mutex<Receiver<()>>, Sender<()>);
    impl std::task::Wake for Blocks {
        fn wake(self: Arc<Self>) {
            self.1.send(()).unwrap();
            let _ = self.0.lock().unwrap().recv();
        }
    }
    let clock = ManualClock::new();
    let table = LeaseTable::<u64>::builder()
        .shards(8)
        .clock(clock.clone())
        .retention(Duration::from_millis(1))
        .sweep_by_hand()
        .build()
        .unwrap();
    let term = Duration::from_secs(5);
    std::mem::forget(table.try_acquire(&1, HolderId::mint(), term).unwrap());
    let (go, wait) = channel();
    let (sender, receiver) = channel();
    let waker: Waker = Arc::new(Blocks(std::sync::Mutex::new(wait), sender)).into();
    let mut next = Box::pin(table.queued(&1, HolderId::mint(), 1000 * term));
    assert!(next.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    clock.advance(2 * term);
    std::thread::scope(|scope| {
        spawn_in(scope, || drop(table.try_acquire(&1, HolderId::mint(), term)));
        receiver.recv().unwrap();
        for key in 1000..25_000 {
            drop(table.try_acquire(&key, HolderId::mint(), term));
            if key % 50 == 0 {
                clock.advance(term);
                while table.sweep(1000).unwrap().more {}
            }
        }
        let bytes = table.memory_bytes();
        let _ = go.send(());
        // If no page were used again, it would be more than 4 megabytes.
        assert!(bytes < 2 << 20, "{bytes} bytes");
    });
}
