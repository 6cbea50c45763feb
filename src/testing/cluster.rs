//! A deterministic simulation of several processes, on one manual clock.

use core::fmt;
use core::future::Future;
use core::pin::pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::faults::{Faults, Random};
use super::store::Store;
use crate::clock::ManualClock;
use crate::grantor::{Grantor, Timing};
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::leases::{Leases, RwLeases};
use crate::sync::Mutex;
use crate::sync::std_arc::{Arc, Weak};
use crate::table::lease_table::LeaseTable;

/// Simulated processes that share a grantor over a faulty network.
///
/// They share one clock, which moves only when the test lets time [pass](Self::pass). An hour's outage therefore runs
/// without waiting, and a seed always reproduces the same faults.
///
/// # Example
///
/// ```
/// use leasehold::Cause;
/// use leasehold::grantor::Timing;
/// use leasehold::testing::cluster::Cluster;
/// use leasehold::testing::faults::Trouble;
/// use std::time::Duration;
///
/// let cluster: Cluster = Cluster::new(Timing::new(Duration::from_secs(10))?, 7);
/// let (here, there) = (cluster.process(), cluster.process());
/// let term = Duration::from_secs(60);
/// let lease = here.leases().holder("ann", term).acquire("report").wait()?;
///
/// here.faults().set(Trouble::blocked()); // Its messages do not arrive any more.
/// cluster.pass(Duration::from_secs(11));
/// assert_eq!(lease.check().unwrap_err().cause, Cause::Unreachable);
/// assert!(there.leases().holder("bob", term).acquire("report").wait().is_ok());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Cluster<K: Key = String> {
    clock: ManualClock,
    timing: Timing,
    connect: Box<dyn Fn(Timing, u64) -> Faults<K>>,
    run: Box<dyn Fn()>,
    processes: Mutex<Vec<Weak<Node<K>>>>,
    random: Mutex<Random>,
}

/// A process of a [`Cluster`]. It has one connection, which serves its [`Leases`] or its [`RwLeases`].
pub struct Process<K: Key = String, L = Leases<K>> {
    leases: L,
    node: Arc<Node<K>>,
}

type Table<K> = LeaseTable<K, DefaultHashBuilder, ManualClock>;

/// Makes the table of a process, which the cluster sweeps.
fn table<K: Key>(clock: &ManualClock) -> Table<K> {
    let table = LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand();
    table.build().expect("settings that agree")
}

struct Node<K: Key> {
    table: Table<K>,
    faults: Faults<K>,
    is_paused: Mutex<bool>,
}

impl<K: Key> Cluster<K> {
    /// Creates a cluster with an in-memory grantor.
    #[must_use]
    pub fn new(timing: Timing, seed: u64) -> Self {
        let clock = ManualClock::new();
        let store = Store::by_hand(clock.clone());
        let connections = store.clone();
        let connect = move |timing| connections.connect(timing);
        Self::of(connect, move || store.run(), clock, timing, seed)
    }

    /// Creates a cluster with your own grantor, which must use `clock`. `connect` returns a connection for one process,
    /// and `run` makes the grantor process whatever is due after the clock has moved.
    #[must_use]
    pub fn of<G: Grantor<K>>(
        connect: impl Fn(Timing) -> G + 'static,
        run: impl Fn() + 'static,
        clock: ManualClock,
        timing: Timing,
        seed: u64,
    ) -> Self {
        let time = clock.clone();
        let connect =
            Box::new(move |timing, seed| Faults::new(connect(timing), time.clone(), seed));
        let (processes, random) = (Mutex::default(), Mutex::new(Random(seed)));
        Self { clock, timing, connect, run: Box::new(run), processes, random }
    }

    /// Adds a process.
    #[must_use]
    pub fn process(&self) -> Process<K> {
        let table = table(&self.clock);
        let seed = self.random.lock().below(u64::MAX);
        let faults = (self.connect)(self.timing, seed);
        let leases = Leases::with_table(faults.clone(), table.clone());
        let node = Arc::new(Node { table, faults, is_paused: Mutex::new(false) });
        self.processes.lock().push(Arc::downgrade(&node));
        Process { leases, node }
    }

    /// Adds a process of readers and writers.
    #[must_use]
    pub fn rw_process(&self) -> Process<K, RwLeases<K>> {
        let Process { leases, node } = self.process();
        Process { leases: RwLeases::wrap(leases), node }
    }

    /// Returns the clock. Advancing it directly runs no process, which simulates a suspended machine.
    #[must_use]
    pub fn clock(&self) -> &ManualClock {
        &self.clock
    }

    /// Advances the clock, running the grantor and all processes that are not [paused](Process::pause).
    pub fn pass(&self, time: Duration) {
        // The clock counts whole microseconds.
        let micros = (self.timing.attempt() / 4).as_micros().max(1);
        let step = Duration::from_micros(micros.try_into().unwrap_or(u64::MAX));
        let mut left = time;
        while !left.is_zero() {
            let next = left.min(step);
            self.clock.advance(next);
            self.run_once();
            left -= next;
        }
        self.run_once();
    }

    /// Runs what is due now, in the grantor and in all processes that are not [paused](Process::pause).
    pub fn run(&self) {
        // Twice: a process may wait for what another one does first.
        self.run_once();
        self.run_once();
    }

    /// Runs the grantor, and then each process.
    fn run_once(&self) {
        (self.run)();
        let nodes: Vec<_> = self.processes.lock().iter().filter_map(Weak::upgrade).collect();
        nodes.iter().for_each(|node| node.run());
    }

    /// Advances the clock until a future completes. Returns `None` if it does not complete within `limit`.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::grantor::Timing;
    /// use leasehold::testing::cluster::Cluster;
    /// use std::time::Duration;
    ///
    /// let cluster: Cluster = Cluster::new(Timing::new(Duration::from_secs(10))?, 7);
    /// let (here, there) = (cluster.process(), cluster.process());
    /// let term = Duration::from_secs(5);
    /// let hangs = here.leases().holder("ann", term).acquire("report").wait()?;
    /// let next = there.leases().holder("bob", term).acquire("report");
    /// let lease = cluster.wait(next, Duration::from_secs(10)).unwrap()?;
    /// assert!(lease.token() > hangs.token());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait<F: Future>(&self, future: F, limit: Duration) -> Option<F::Output> {
        let (mut future, step) = (pin!(future), self.timing.attempt() / 4);
        let mut passed = Duration::ZERO;
        loop {
            let mut cx = Context::from_waker(Waker::noop());
            if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
                return Some(output);
            }
            if passed >= limit {
                return None;
            }
            self.pass(step);
            passed += step;
        }
    }
}

impl<K: Key> Node<K> {
    fn run(&self) {
        self.faults.run();
        if !*self.is_paused.lock() {
            while self.table.sweep(1_000).expect("only this thread sweeps").more {}
        }
    }
}

impl<K: Key, L> Process<K, L> {
    /// Returns the leases of the process.
    #[must_use]
    pub fn leases(&self) -> &L {
        &self.leases
    }

    /// Returns the network between the process and the grantor.
    #[must_use]
    pub fn faults(&self) -> &Faults<K> {
        &self.node.faults
    }

    /// Pauses the process while time continues. It renews nothing and receives no responses, but requests that it has
    /// already sent arrive. Do not use its leases until it resumes.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::grantor::Timing;
    /// use leasehold::testing::cluster::Cluster;
    /// use std::time::Duration;
    ///
    /// let cluster: Cluster = Cluster::new(Timing::new(Duration::from_secs(10))?, 7);
    /// let process = cluster.process();
    /// let mut lease = process.leases().holder("ann", Duration::from_secs(60)).acquire("report").wait()?;
    /// process.pause();
    /// cluster.pass(Duration::from_secs(30));
    /// process.resume();
    /// assert!(lease.renew().is_err()); // It sees that at once, and needs no message for it.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn pause(&self) {
        *self.node.is_paused.lock() = true;
        self.node.faults.pause(true);
    }

    /// Resumes the process. The responses that it has missed arrive when the cluster [runs](Cluster::run).
    pub fn resume(&self) {
        *self.node.is_paused.lock() = false;
        self.node.faults.pause(false);
    }
}

impl<K: Key> fmt::Debug for Cluster<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let processes = self.processes.lock().len();
        f.debug_struct("Cluster").field("processes", &processes).finish_non_exhaustive()
    }
}

impl<K: Key, L> fmt::Debug for Process<K, L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").field("faults", self.faults()).finish_non_exhaustive()
    }
}
