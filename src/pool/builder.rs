//! Configuring and starting a pool.

use core::fmt;
use core::time::Duration;
use std::io;

use super::clock::PoolClock;
use super::handle::{Owner, Pool};
use super::queue::{Limits, Queue};
use super::state::{Phase, Shared, State};
use super::supervision::supervise;
use super::worker::hire;
use crate::clock::StdClock;
use crate::id::SourceId;
use crate::leases::Leases;
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::sync::stop_signal::StopSignal;
use crate::threads::fork;
use crate::threads::{RunError, ThreadSettings, ThreadSupervisor, thread_setters};
use crate::timers::UnsweptTimeouts;

impl Pool {
    /// Starts a pool that runs up to `threads` closures at once. A closure that neither returns nor
    /// [renews](super::Work::renew) within `term` counts as hung.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if `threads` is zero or the term is zero or longer than 13 days, and
    /// [`RunError::Failed`] if the first two threads cannot be started.
    #[inline]
    pub fn new(threads: usize, term: Duration) -> Result<Self, RunError> {
        Self::builder(threads, term).build()
    }

    /// Returns a builder for a pool with limits, or on another clock. The arguments are those of [`new`](Self::new).
    #[inline]
    pub fn builder(threads: usize, term: Duration) -> Builder {
        Builder {
            threads,
            term,
            max_hung_threads: 64,
            limits: Limits { capacity: usize::MAX, key_capacity: usize::MAX, key_hung_threads: 8 },
            thread_settings: ThreadSettings::new(),
            clock: PoolClock::System(StdClock::new()),
        }
    }
}

/// The settings of a [`Pool`]. Created by [`Pool::builder`].
///
/// # Example
///
/// ```
/// use leasehold::Pool;
/// use std::time::Duration;
///
/// let pool = Pool::builder(8, Duration::from_secs(30)).max_capacity(1_000).max_hung_threads(16).build()?;
/// # Ok::<(), leasehold::pool::RunError>(())
/// ```
#[must_use = "call `build` to start the pool"]
pub struct Builder {
    threads: usize,
    term: Duration,
    max_hung_threads: usize,
    limits: Limits,
    thread_settings: ThreadSettings,
    clock: PoolClock,
}

impl Builder {
    /// Sets how many closures may be queued or running (default: no limit). Further ones fail with
    /// [`Full`](super::PoolError::Full). Hung closures do not count.
    #[doc(alias("bounded", "queue size"))]
    #[inline]
    pub fn max_capacity(self, closures: usize) -> Self {
        Self { limits: Limits { capacity: closures, ..self.limits }, ..self }
    }

    /// Sets the same limit for each [key](Pool::run_keyed) (default: no limit), so that one slow key cannot fill the pool.
    #[inline]
    pub fn max_key_capacity(self, closures: usize) -> Self {
        Self { limits: Limits { key_capacity: closures, ..self.limits }, ..self }
    }

    /// Sets how many hung threads are replaced at a time (default: 64).
    ///
    /// Each further one lowers the concurrency until a hung closure returns. While no thread is left, closures fail with
    /// [`Exhausted`](super::PoolError::Exhausted).
    #[inline]
    pub fn max_hung_threads(self, threads: usize) -> Self {
        Self { max_hung_threads: threads, ..self }
    }

    /// Sets how many threads the closures of one [key](Pool::run_keyed) may leave hung (default: 8). While that many
    /// are, the key's closures fail with [`Exhausted`](super::PoolError::Exhausted), and other keys go on.
    ///
    /// With 1, closures of one key never overlap. Keep it below [`max_hung_threads`](Self::max_hung_threads), or one key can
    /// use up the replacements of all.
    #[inline]
    pub fn max_key_hung_threads(self, threads: usize) -> Self {
        Self { limits: Limits { key_hung_threads: threads, ..self.limits }, ..self }
    }

    thread_setters!();

    /// Makes the pool use the clock and the sweeps of `leases`, for [tests](crate::docs::pool#testing) or to exclude
    /// [pauses](crate::docs::pool#hangs). Their keys and reports stay separate from the pool's. Closing them stops the pool.
    ///
    /// # Panics
    ///
    /// Panics if the leases are remote.
    #[inline]
    pub fn clock_of(self, leases: &Leases<u64>) -> Self {
        leases.assert_of_this_process();
        Self { clock: PoolClock::Of(leases.timebase().clone()), ..self }
    }

    /// Starts the pool, with one thread for closures and one that supervises. More start as closures need them, and
    /// exit after ten idle seconds, which drops their thread-locals.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the number of threads, a capacity or `max_key_hung_threads` is zero, the term is
    /// zero or longer than 13 days, or the thread name contains NUL. Returns [`RunError::Failed`] if one of the
    /// two threads cannot be started.
    #[inline]
    pub fn build(self) -> Result<Pool, RunError> {
        let validity = self.check().map_err(|reason| RunError::Invalid(reason.into()))?;
        let Self { threads, max_hung_threads, limits, thread_settings, clock, .. } = self;
        let supervisor = ThreadSupervisor::new(thread_settings);
        let thread_limits = [threads, threads.saturating_add(max_hung_threads)];
        let state = Lock::new(State::new(Queue::new(limits), thread_limits, supervisor.clone()));
        fork::watch();
        let shared = Arc::new(Shared {
            state,
            clock,
            timeouts: UnsweptTimeouts::new(),
            supervisor,
            done: StopSignal::new(),
            others_done: StopSignal::new(),
            generation: fork::generation(),
        });
        start(&shared, validity).map_err(|error| {
            RunError::Failed(format!("cannot start a thread of the pool: {error}").into())
        })?;
        let owner = Owner {
            #[cfg(feature = "tokio")]
            paused: super::paused::PausedClock::new(&shared.clock),
            shared,
            source: SourceId::mint(),
        };
        Ok(Pool { owner: Arc::new(owner), validity })
    }

    /// Checks the settings, and returns the validity of a lease.
    #[inline]
    fn check(&self) -> Result<u64, String> {
        let Limits { capacity, key_capacity, key_hung_threads } = self.limits;
        if [self.threads, capacity, key_capacity, key_hung_threads].contains(&0) {
            return Err(
                "a pool's threads, capacities and hung threads per key must be at least 1".into()
            );
        }
        self.thread_settings.check()?;
        self.clock.validity(self.term)
    }
}

/// Starts the threads without which a pool could not work.
#[inline]
fn start(pool: &Arc<Shared>, validity: u64) -> io::Result<()> {
    if let PoolClock::Of(time) = &pool.clock {
        time.clone().start_sweeper()?;
        time.close_signal().listen(Arc::<Shared>::downgrade(pool));
    }
    let (seat, parker) = pool.state.lock().add_seat();
    hire(pool, (seat, parker.clone()))?;
    supervise(pool, validity).inspect_err(|_| {
        pool.state.lock().phase = Phase::Stopped;
        parker.unpark();
    })
}

impl fmt::Debug for Builder {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("threads", &self.threads)
            .field("term", &self.term)
            .field("max_hung_threads", &self.max_hung_threads)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}
