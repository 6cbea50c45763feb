//! Leases whose time moves when a test moves it, and tasks that a test polls.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{DefaultHashBuilder, LeaseTable};
use leasehold::{Holder, Key, Lease, Leases};

/// A term whose eighths and thirds are whole numbers.
pub const TERM: Duration = Duration::from_secs(24);
pub const TICK: Duration = Duration::from_micros(1);
/// The holder's limit, and the time after which the resource can be granted to another holder.
pub const LIMIT: Duration = Duration::from_secs(27);
pub const RECLAIMED: Duration = Duration::from_secs(30);

/// Where uncontended leases are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// On the fast path, with the timers of a manual clock. Short leases are not in the table, so tests only sweep that.
    Fast,
    /// In a table that has other callers, with timers.
    Shared,
    /// As `Leases::new()` has them: like `Fast`, but long calls and waits have distant deadlines and probes.
    Distant,
    /// The same in the table.
    DistantInTable,
}

/// The tiers in which timers renew leases. Both give the same results.
pub const TIERS: [Tier; 2] = [Tier::Fast, Tier::Shared];
pub const DISTANT_TIERS: [Tier; 2] = [Tier::Distant, Tier::DistantInTable];
pub const ALL_TIERS: [Tier; 4] = [Tier::Distant, Tier::DistantInTable, Tier::Fast, Tier::Shared];

#[derive(Clone)]
pub struct World<K: Key = u64> {
    pub clock: ManualClock,
    pub table: LeaseTable<K, DefaultHashBuilder, ManualClock>,
    pub leases: Leases<K>,
    pub tier: Tier,
}

impl World {
    /// Returns leases as they are by default: with the fast path, distant deadlines and probes.
    pub fn new() -> Self {
        Self::of(Tier::Distant)
    }

    /// Returns leases with the fast path, whose long calls and waits are renewed by timers.
    pub fn with_timers() -> Self {
        Self::of(Tier::Fast)
    }

    /// Returns leases that share the table with its own callers.
    pub fn shared() -> Self {
        Self::of(Tier::Shared)
    }

    /// Returns leases with the fast path for a simulation. Every other seed has distant deadlines.
    pub fn for_seed(seed: u64) -> Self {
        Self::of(if seed.is_multiple_of(2) { Tier::Fast } else { Tier::Distant })
    }

    pub fn acquire(&self, name: &str, key: u64) -> Lease<u64> {
        self.holder(name).acquire(key).if_free().wait().unwrap()
    }

    pub fn is_free(&self, key: u64) -> bool {
        self.holder("a stranger").acquire(key).if_free().wait().is_ok()
    }
}

impl<K: Key> World<K> {
    pub fn of(tier: Tier) -> Self {
        let clock = ManualClock::new();
        let table =
            LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand().build().unwrap();
        let leases = match tier {
            Tier::Fast => Leases::with_private_table(&table),
            Tier::Shared => table.clone().into(),
            Tier::Distant => Leases::with_distant_deadlines(&table, true),
            Tier::DistantInTable => Leases::with_distant_deadlines(&table, false),
        };
        Self { clock, table, leases, tier }
    }

    /// Returns whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty() && self.leases.holdings().is_empty()
    }

    pub fn holder(&self, name: &str) -> Holder<K> {
        self.leases.holder(name, TERM)
    }

    /// Does the work of the table's thread.
    pub fn sweep(&self) {
        while self.table.sweep(1_000).unwrap().more {}
    }

    /// Lets time pass, all at once.
    pub fn jump(&self, time: Duration) {
        self.clock.advance(time);
        self.sweep();
    }

    /// Lets time pass while the table's thread runs.
    pub fn pass(&self, time: Duration) {
        let step = TERM / 48;
        let whole = time.as_micros() / step.as_micros();
        for _ in 0..whole {
            self.jump(step);
        }
        self.jump(time - step * u32::try_from(whole).unwrap());
    }
}

#[derive(Default)]
pub struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// A waker that records whether it was woken.
pub struct Flag(Arc<Wakes>);

impl Flag {
    pub fn new(is_set: bool) -> Self {
        Self(Arc::new(Wakes(AtomicUsize::new(is_set.into()))))
    }

    pub fn is_set(&self) -> bool {
        self.0.0.load(Ordering::SeqCst) > 0
    }

    pub fn clear(&self) {
        self.0.0.store(0, Ordering::SeqCst);
    }

    pub fn waker(&self) -> Waker {
        self.0.clone().into()
    }
}

/// A future that the test polls.
pub struct Task<'a, T> {
    future: Option<Pin<Box<dyn Future<Output = T> + 'a>>>,
    wakes: Arc<Wakes>,
    waker: Waker,
}

impl<'a, T> Task<'a, T> {
    pub fn new(future: impl Future<Output = T> + 'a) -> Self {
        let wakes = Arc::new(Wakes::default());
        Self { future: Some(Box::pin(future)), waker: wakes.clone().into(), wakes }
    }

    /// Returns a task that was polled once, and waits.
    pub fn waiting(future: impl Future<Output = T> + 'a) -> Self {
        let mut task = Self::new(future);
        assert!(task.poll().is_none(), "it was to wait");
        task
    }

    pub fn poll(&mut self) -> Option<T> {
        self.poll_with(&self.waker.clone())
    }

    pub fn poll_with(&mut self, waker: &Waker) -> Option<T> {
        let future = self.future.as_mut().expect("it is polled until it is ready");
        match future.as_mut().poll(&mut Context::from_waker(waker)) {
            Poll::Ready(output) => {
                self.future = None;
                Some(output)
            }
            Poll::Pending => None,
        }
    }

    pub fn is_woken(&self) -> bool {
        self.wakes.0.load(Ordering::SeqCst) > 0
    }

    /// Polls the task if it was woken since the last time.
    pub fn run(&mut self) -> Option<T> {
        if self.wakes.0.swap(0, Ordering::SeqCst) > 0 { self.poll() } else { None }
    }

    /// Drops the future. Returns how many of its wakers were left behind.
    pub fn cancel(mut self) -> usize {
        self.future = None;
        // This task has one reference, and its waker another one.
        Arc::strong_count(&self.wakes) - 2
    }
}
