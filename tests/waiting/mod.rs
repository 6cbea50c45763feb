//! Requests that wait for leases. `pages`, `keys`, `simulation` and part of `reports` test the table's own queue through
//! `LeaseTable::queued`. The others wait as users do, through a `Holder`.
//!
//! Tests move the clock and poll the futures themselves where that is possible. A test that waits for a thread allows a
//! minute, and never expects that something happens soon.
//!
//! - `order`: 15, 16, 34, 35: first come, first served, however a lease ends.
//! - `pages`: 12, 15, 35: queues outlive their slots and pages. 43: a queue keeps no memory.
//! - `futures`: 29, 30, 31, 36: futures that are dropped, forgotten, or moved to another task.
//! - `wakers`: 32, 37: wakers that panic, block, or use the leases.
//! - `blocking`: 16, 20, 21, 33, 35: threads that wait, and time-outs.
//! - `keys`: 38: keys whose code panics while requests wait.
//! - `closing`: 39, 40: the table is closed or dropped.
//! - `reports`: reports of waiters and of deadlocks.
//! - `between`: a lease changes between the request's check of it and the entry in its queue.
//! - `executors`: the futures under several executors.
//! - `queue_model`: the list that all owners of waiters share, against a model.
//! - `simulation`: 45: random schedules against a model.

mod between;
mod blocking;
mod closing;
#[cfg(not(leasehold_tiny))]
mod executors;
mod futures;
mod keys;
mod order;
mod pages;
mod queue_model;
mod reports;
mod simulation;
mod wakers;

use std::fmt::Display;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use crate::support::channel::{Sender, channel};
use crate::support::table::*;
use crate::support::threads::{spawn, spawn_in};
use crate::support::{TIERS, Tier, World};
use leasehold::clock::ManualClock;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{Acquire, Leases};

/// The longest time to wait for a thread. If it is over, the test fails instead of hanging.
const LONG: Duration = Duration::from_secs(60);
const MS: Duration = Duration::from_millis(1);

/// Returns a table that only the test sweeps, and its clock.
fn by_hand() -> (Table, ManualClock) {
    let clock = ManualClock::new();
    (build(&clock, |setup| setup.shards(1).sweep_by_hand()), clock)
}

/// Returns the same leases as users see them.
fn leases<K: leasehold::Key>(table: &Table<K>) -> Leases<K> {
    Leases::from(table.clone())
}

/// Runs a test on the fast path and on a shared table.
fn on_both_tiers(test: impl Fn(World)) {
    for tier in TIERS {
        eprintln!("on {tier:?}");
        test(World::of(tier));
    }
}

/// Does the same as [`on_both_tiers`], and fails if the test does not end.
#[track_caller]
fn watched_on_both_tiers(test: impl Fn(World) + Send + 'static) {
    watched(move || on_both_tiers(test));
}

/// Runs a test on both tiers, with the system's clock and the sweeper's thread.
#[track_caller]
fn in_real_time(test: impl Fn(Leases<u64>) + Send + 'static) {
    watched(move || {
        for tier in TIERS {
            eprintln!("on {tier:?}");
            let table = LeaseTable::builder().shards(1).build().unwrap();
            test(match tier {
                Tier::Fast => Leases::with_private_table(&table),
                _ => table.clone().into(),
            });
        }
    });
}

/// Returns a request for key 1, from a new holder whose name is that number.
fn request(world: &World, name: usize) -> Acquire<u64> {
    world.holder(&name.to_string()).acquire(1)
}

/// Returns the number of the holder of key 1.
fn owner(world: &World) -> Option<usize> {
    world.leases.owner(1).wait().unwrap().map(|name| name.parse().unwrap())
}

/// Returns the numbers of the holders that wait behind the only lease, in order. Its request must have returned it.
fn waiters(world: &World) -> Vec<usize> {
    world.leases.holdings()[0].waiting.iter().map(|name| name.parse().unwrap()).collect()
}

fn is_idle(world: &World) -> bool {
    let stats = world.leases.stats();
    world.is_empty() && (stats.held, stats.waiting) == (0, 0)
}

/// Polls with a waker that does nothing.
fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    poll_by(future, Waker::noop())
}

fn poll_by<F: Future + Unpin>(future: &mut F, waker: &Waker) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(waker))
}

#[track_caller]
fn is_pending<F: Future + Unpin>(future: &mut F) {
    assert!(poll(future).is_pending(), "it waits");
}

#[track_caller]
fn granted<T, E: Display>(future: &mut (impl Future<Output = Result<T, E>> + Unpin)) -> T {
    match poll(future) {
        Poll::Ready(Ok(lease)) => lease,
        Poll::Ready(Err(error)) => panic!("{error}"),
        Poll::Pending => panic!("it still waits"),
    }
}

/// A waker that counts its calls.
#[derive(Default)]
struct Count(AtomicU64);

impl Wake for Count {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

impl Count {
    fn new() -> (Arc<Self>, Waker) {
        let count = Arc::<Self>::default();
        (count.clone(), Waker::from(count))
    }

    fn get(&self) -> u64 {
        self.0.load(SeqCst)
    }
}

/// Returns the holders that wait, in their order.
fn queue(table: &Table, key: u64) -> Vec<HolderId> {
    table.waiters(&key).into_iter().map(|waiter| waiter.holder).collect()
}

/// Waits until `is_so` returns true.
#[track_caller]
pub(crate) fn wait_for(what: &str, is_so: impl Fn() -> bool) {
    let give_up = Instant::now() + LONG;
    while !is_so() {
        assert!(Instant::now() < give_up, "waited for: {what}");
        std::thread::sleep(MS);
    }
}

/// Runs a test in a thread of its own, and fails if it does not end.
#[track_caller]
fn watched(test: impl FnOnce() + Send + 'static) {
    let (sender, done) = channel::<()>();
    let thread = spawn(move || {
        let _sender = sender;
        test();
    });
    let hangs = matches!(done.recv_timeout(LONG), Err(std::sync::mpsc::RecvTimeoutError::Timeout));
    assert!(!hangs, "it hangs");
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}
