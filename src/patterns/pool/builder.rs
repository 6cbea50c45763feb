//! Configuring and starting a pool.

use core::convert::Infallible;
use core::time::Duration;

use super::backend::{Shared, Source};
use super::handle::{Owner, Pool};
use super::paused::PausedClock;
use super::task::Work;
use crate::clock::QuantaClock;
use crate::holder::Leases;
use crate::patterns::claims::Claims;
use crate::patterns::runner::{RunError, Runner};
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::time::standalone;

impl Pool {
    /// Starts a pool that runs up to `threads` closures at once. A closure that neither returns nor
    /// [renews](Work::renew) within `term` counts as hung.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if `threads` is zero or the term is zero or too long, and [`RunError::Failed`] if no
    /// thread can be started.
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
            max_capacity: usize::MAX,
            max_key_capacity: usize::MAX,
            clock: None,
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
/// # Ok::<(), leasehold::runner::RunError>(())
/// ```
#[derive(Debug)]
#[must_use = "call `build` to start the pool"]
pub struct Builder {
    threads: usize,
    term: Duration,
    max_hung_threads: usize,
    max_capacity: usize,
    max_key_capacity: usize,
    clock: Option<Leases<u64>>,
}

impl Builder {
    /// Sets how many closures may be queued or running (default: no limit). Further ones fail with
    /// [`Full`](super::PoolError::Full). Hung closures do not count.
    #[doc(alias("bounded", "queue size"))]
    #[inline]
    pub fn max_capacity(self, closures: usize) -> Self {
        Self { max_capacity: closures, ..self }
    }

    /// Sets the same limit for each [key](Pool::run_keyed) (default: no limit), so that one slow key cannot fill the pool.
    #[inline]
    pub fn max_key_capacity(self, closures: usize) -> Self {
        Self { max_key_capacity: closures, ..self }
    }

    /// Sets how many hung threads are replaced at a time (default: 64).
    ///
    /// Each further one lowers the concurrency until a hung closure returns. While no thread is left, closures fail with
    /// [`Exhausted`](super::PoolError::Exhausted).
    #[inline]
    pub fn max_hung_threads(self, threads: usize) -> Self {
        Self { max_hung_threads: threads, ..self }
    }

    /// Makes the pool use the clock and the sweeps of `leases`, for [tests](crate::docs::pool#testing). Their keys and
    /// reports stay separate from the pool's. Closing them stops the pool.
    ///
    /// # Panics
    ///
    /// Panics if the leases are remote.
    #[inline]
    pub fn clock_of(self, leases: &Leases<u64>) -> Self {
        leases.assert_of_this_process();
        Self { clock: Some(Leases::unshared(leases.timebase().clone())), ..self }
    }

    /// Starts the pool. Up to 64 threads start immediately, and more as they are needed. One more thread supervises them.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the number of threads or a capacity is zero, or the term is zero or too long.
    /// Returns [`RunError::Failed`] if no thread can be started.
    #[inline]
    pub fn build(self) -> Result<Pool, RunError> {
        let Self { threads, term, max_hung_threads, max_capacity, max_key_capacity, clock } = self;
        if threads.min(max_capacity).min(max_key_capacity) == 0 {
            return Err(RunError::Invalid(
                "a pool's threads and capacities must be at least 1".into(),
            ));
        }
        let leases = clock.unwrap_or_else(|| Leases::unshared(standalone(QuantaClock::new())));
        // The queue buries nothing. A closure still runs once, as the first thread takes it out of its task.
        let queue = Claims::from(leases.clone()).max_attempts(u32::MAX).latest_worker_first();
        let shared = Arc::new(Shared {
            queue: queue.max_capacity(max_capacity).max_group_capacity(max_key_capacity),
            hung: Lock::new(0),
            closing: Lock::new(None),
            is_stopped: Lock::new(false),
            max_threads: threads.saturating_add(max_hung_threads),
        });
        let (source, pool) = (Source::new(shared.clone(), term), shared.clone());
        let runner = Runner::new(source, &leases, term)
            .concurrency(threads)
            .max_hung_threads(max_hung_threads);
        let running = runner.for_closures().spawn_threads(move |job| {
            pool.execute(&Work(job));
            Ok::<(), Infallible>(())
        })?;
        let (running, clock) = (Arc::new(running), PausedClock::new(&leases, term));
        Ok(Pool(Arc::new(Owner { shared, running, clock, submitted: Lock::new(0) })))
    }
}
