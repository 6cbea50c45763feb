//! The sweeper's thread: its settings, and its start.
//!
//! Most sweepers are jobs of one [shared thread](crate::threads::shared_thread). A table has a thread of its own if it was
//! built with a [`Sweeper`], or with a listener, which may block.

use core::time::Duration;
use std::borrow::Cow;
use std::io;

use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::{Lock, thread};
use crate::threads::alarm::{Alarm, Sleeper};
use crate::threads::shared_thread::{Job, SharedThread};
use crate::threads::{fork, log, shared_crews};

/// Settings of the background thread that ends expired leases, reports them, and evicts idle resources. Passed to
/// [`Builder::sweeper`](crate::table::Builder::sweeper).
///
/// These settings give the table a dedicated thread. Otherwise, tables without a listener share one thread, which
/// sweeps them once they have a subscription or a request through [`Leases`](crate::Leases).
///
/// The thread sleeps until the next lease expires, and ends when the table is dropped. It sleeps by the system's clock:
/// in tests with a [`ManualClock`](crate::clock::ManualClock), call
/// [`LeaseTable::sweep`](crate::table::LeaseTable::sweep) instead.
///
/// While the thread sweeps, it keeps the table alive. So if the last handle of a table is dropped during a sweep, the
/// thread drops the table and its keys.
///
/// # Example
///
/// ```
/// use leasehold::table::{EndCause, HolderId, LeaseTable, Sweeper};
/// use std::time::Duration;
///
/// let table = LeaseTable::<u64>::builder()
///     .sweeper(Sweeper::new().interval(Duration::from_millis(1)))
///     .build()?;
/// let mut ends = table.subscribe(100)?;
/// std::mem::forget(table.try_acquire(&1, HolderId::mint(), Duration::from_millis(5))?);
/// assert_eq!(ends.recv().unwrap().cause, EndCause::Expired);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the thread is started for a table that is built with these settings"]
pub struct Sweeper {
    pub(crate) interval: Duration,
    pub(crate) budget: usize,
    pub(crate) name: Cow<'static, str>,
}

impl Default for Sweeper {
    fn default() -> Self {
        // A model has no time, so a thread that sleeps for an interval would not wake.
        let millis = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 0 } else { 1 };
        let interval = Duration::from_millis(millis);
        Self { interval, budget: 256, name: "leasehold-sweeper".into() }
    }
}

impl Sweeper {
    /// Returns the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the minimum time between two sweeps (default: 1 ms).
    ///
    /// Leases that expire within this time are ended together. An expired lease is reported, and passed to the next
    /// waiter, at most this late, plus the time that the system takes to run the thread. With zero, the thread does not
    /// sleep as long as there is anything to do.
    ///
    /// As long as anything is scheduled, the thread also wakes every 5 s, as the clock may have jumped.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Sets how many pages one sweep visits at most (default: 256).
    ///
    /// If more pages are due, the thread sweeps again at once. Between two sweeps it takes account of the leases that
    /// were granted meanwhile.
    pub fn budget(mut self, pages: usize) -> Self {
        self.budget = pages;
        self
    }

    /// Sets the name of the thread (default: `leasehold-sweeper`). It must not contain NUL bytes.
    pub fn name(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.name = name.into();
        self
    }
}

/// Whether the sweeper was started. It is started once in each process.
pub(crate) struct SweeperThread {
    /// The settings, or `None` if the table is swept by hand.
    sweeper: Option<Sweeper>,
    /// Whether the table is swept by the thread that it shares with others.
    is_shared: bool,
    /// Locked while the sweeper is started.
    starting: Lock<()>,
    /// The [generation](fork::generation) of the process in which the sweeper was started, plus 1. 0 if it was not
    /// started, and [`NO_THREAD`] if the table is swept by hand.
    started: AtomicU64,
}

impl SweeperThread {
    pub(crate) fn new(sweeper: Option<Sweeper>, is_shared: bool) -> Self {
        let started = AtomicU64::new(if sweeper.is_some() { 0 } else { NO_THREAD });
        Self { sweeper, is_shared, starting: Lock::new(()), started }
    }

    /// Returns the minimum time between two sweeps, or `None` if the table is swept by hand.
    pub(crate) fn background_interval(&self) -> Option<Duration> {
        self.sweeper.as_ref().map(|sweeper| sweeper.interval)
    }

    /// Returns how many pages one sweep visits at most.
    pub(crate) fn budget(&self) -> usize {
        self.sweeper.as_ref().map_or(1, |sweeper| sweeper.budget)
    }

    /// Returns whether the table is swept by hand, so that no thread is to be started.
    pub(crate) fn is_by_hand(&self) -> bool {
        self.sweeper.is_none()
    }

    /// Returns whether the thread that tables share does the sweeps.
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared && !self.is_by_hand()
    }

    /// Returns whether the sweeper was started in this process. Also returns `true` if the table is swept by hand.
    #[inline]
    pub(crate) fn is_started(&self) -> bool {
        // Relaxed: the lock orders the threads that start it, and the start of a thread orders what it sees.
        self.started.load(Ordering::Relaxed) > fork::generation()
    }

    /// Starts the sweeper. A forked child has no copy of its parent's thread, and starts its own.
    pub(super) fn start(
        &self,
        job: Weak<dyn Job>,
        alarm: &Arc<Alarm>,
        after_fork: &dyn Fn(),
    ) -> io::Result<()> {
        let Some(sweeper) = &self.sweeper else { return Ok(()) };
        let _starting = self.starting.lock();
        if self.is_started() {
            return Ok(());
        }
        // Relaxed: the lock orders all stores.
        if self.started.load(Ordering::Relaxed) > 0 {
            after_fork();
        }
        fork::watch();
        if self.is_shared {
            alarm.register(Sleeper::Job(SharedThread::add(job)?));
            alarm.wake();
        } else {
            let alarm = alarm.clone();
            thread::spawn(&sweeper.name, move || run(&job, &alarm))?;
        }
        // Relaxed: as in `is_started`.
        self.started.store(fork::generation() + 1, Ordering::Relaxed);
        Ok(())
    }
}

const NO_THREAD: u64 = u64::MAX;

/// Runs a sweeper on a thread of its own, until its table is dropped.
fn run(job: &Weak<dyn Job>, alarm: &Alarm) {
    log::never_block();
    // Before the first upgrade, so that a later drop of the table wakes this thread.
    alarm.register(Sleeper::Thread(thread::current()));
    while let Some(job) = job.upgrade() {
        let nap = job.run();
        // Before sleeping, so that this thread does not keep the table. If all other handles are gone, this drops it.
        drop(job);
        if let Some(time) = nap {
            thread::park_timeout(time.min(shared_crews::staff()));
        }
    }
    log::stand_in();
}
