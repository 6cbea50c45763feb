//! Helpers for models of waiting: waiters that the model polls itself, and threads that wait for a task.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{Held, LeaseTable, TryAcquireError};
use loom::thread::{self, Thread};

use crate::owned::{OwnedLease, Owning, QueuedOwned};
use crate::support::{Identity, TERM, Table, holder, stamps_left};

pub(crate) type Owned = OwnedLease<u64, Identity, ManualClock>;

/// Returns a table that only the model sweeps, and that never forgets idle resources.
pub(crate) fn patient(clock: &ManualClock) -> Table {
    patient_for(TERM * 1000, clock)
}

/// Returns a table that only the model sweeps.
pub(crate) fn patient_for(retention: Duration, clock: &ManualClock) -> Table {
    let builder = LeaseTable::builder().shards(1).retention(retention).sweep_by_hand();
    builder.hasher(Identity).clock(clock.clone()).build().unwrap()
}

/// Grants 1 to the first holder. The slot of the lease can be granted once more after it.
pub(crate) fn held(table: &Table) -> Owned {
    table.try_acquire_owned(&1, holder(1), TERM).unwrap()
}

/// Does the same, but the slot cannot be granted again. When the lease ends, the table has to find another slot for the
/// waiters.
pub(crate) fn held_last(table: &Table) -> Owned {
    held(table).release().unwrap();
    let last = held(table);
    assert_eq!(stamps_left(last.token()), 0);
    last
}

/// A waker that counts how often it is called.
#[derive(Default)]
struct Wakes(AtomicU64);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A request for 1 that the model polls itself.
pub(crate) struct Waiter {
    future: QueuedOwned<u64, Identity, ManualClock>,
    wakes: Arc<Wakes>,
}

impl Waiter {
    /// Returns a request that has not been polled yet.
    pub(crate) fn new(table: &Table, who: u64) -> Self {
        Self::with_term(table, who, TERM)
    }

    pub(crate) fn with_term(table: &Table, who: u64, term: Duration) -> Self {
        let future = table.queued_owned(&1, holder(who), term);
        Self { future, wakes: Arc::default() }
    }

    /// Returns a request that is in the queue.
    pub(crate) fn queued(table: &Table, who: u64) -> Self {
        let mut waiter = Self::new(table, who);
        assert!(waiter.poll().is_pending(), "it is held");
        waiter
    }

    /// Returns how often it was woken since the last poll.
    pub(crate) fn woken(&self) -> u64 {
        self.wakes.0.load(Ordering::Relaxed)
    }

    /// Polls it, with a new waker.
    pub(crate) fn poll(&mut self) -> Poll<Result<Owned, TryAcquireError>> {
        self.wakes = Arc::default();
        let waker = Waker::from(self.wakes.clone());
        Pin::new(&mut self.future).poll(&mut Context::from_waker(&waker))
    }

    /// Polls a request that was pending. Returns `None` if it still waits. Checks that it was woken exactly if there is
    /// a result.
    pub(crate) fn look(&mut self) -> Option<Result<Owned, TryAcquireError>> {
        let woken = self.woken();
        match self.poll() {
            Poll::Ready(done) => {
                assert_eq!(woken, 1, "a waiter with a result was woken once");
                Some(done)
            }
            Poll::Pending => {
                assert_eq!(woken, 0, "woken for nothing");
                None
            }
        }
    }

    /// Polls it, and expects a lease.
    pub(crate) fn granted(&mut self) -> Owned {
        self.look().expect("it was handed over").unwrap()
    }

    /// Polls it for the first time. Returns the lease, or `None` if it waits.
    pub(crate) fn ask(&mut self) -> Option<Owned> {
        match self.poll() {
            Poll::Ready(done) => Some(done.unwrap()),
            Poll::Pending => None,
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Waits for a task. If its wake-up is lost, the model is deadlocked, which loom reports.
pub(crate) fn block_on<F: Future + Unpin>(mut task: F) -> F::Output {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match Pin::new(&mut task).poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(done) => return done,
            Poll::Pending => thread::park(),
        }
    }
}

/// Sweeps until nothing is due, and returns how many leases ended.
pub(crate) fn sweep(table: &Table) -> u64 {
    let mut expired = 0;
    loop {
        let swept = table.sweep(4).unwrap();
        expired += swept.expired;
        if !swept.more {
            return expired;
        }
    }
}

/// Advances to the first tick at which a lease that was granted just now has expired.
pub(crate) fn pass_term(clock: &ManualClock) {
    clock.advance(TERM);
    clock.advance_ticks(1);
}

/// Requests 1 without waiting.
pub(crate) fn try_acquire(table: &Table, who: u64) -> Result<Owned, Held> {
    table.try_acquire_owned(&1, holder(who), TERM).map_err(|error| match error {
        TryAcquireError::Held(held) => held,
        other => panic!("{other}"),
    })
}

/// Checks that 1 is free, that no request waits for it, and that it can be acquired.
pub(crate) fn assert_free(table: &Table) {
    assert!(
        table.inspect(&1).is_none() && table.waiting().is_empty(),
        "no lease and no waiter is left"
    );
    try_acquire(table, 9).expect("it is free").release().unwrap();
}
