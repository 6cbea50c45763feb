//! The pool as programs use it: submitting closures, and shutting down.

use core::fmt;
use core::hash::Hash;
use core::time::Duration;

use super::backend::Shared;
use super::error::PoolError;
use super::paused::PausedClock;
use super::run::{Queued, Run};
use super::task::{Slot, Work};
use crate::holder::Reply;
use crate::patterns::claims::{PushError, PushOptions};
use crate::patterns::runner::Running;
use crate::sync::Lock;
use crate::sync::std_arc::Arc;

/// A thread pool that returns each closure's result, and replaces threads that hang. Clones are the same pool.
///
/// When the last clone is dropped, the threads finish the queued closures and exit. Nothing waits for that, so call
/// [`shutdown`](Self::shutdown) before the process ends.
///
/// # Example
///
/// ```
/// use leasehold::pool::{Pool, PoolError};
/// use std::{thread, time::Duration};
///
/// let pool = Pool::new(1, Duration::from_millis(500))?;
/// let stuck = pool.run(|_| thread::sleep(Duration::MAX));
/// let next = pool.run(|_| "runs on a new thread");
/// assert_eq!(stuck.wait(), Err(PoolError::Hung));
/// println!("{:?}", next.wait());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[doc(alias("thread pool", "spawn_blocking", "executor", "watchdog"))]
pub struct Pool(pub(super) Arc<Owner>);

/// Closes the queue when no handle is left that could submit a closure.
pub(super) struct Owner {
    pub(super) shared: Arc<Shared>,
    pub(super) running: Arc<Running>,
    pub(super) clock: PausedClock,
    /// The number of submissions, each of which is the key of its job.
    pub(super) submitted: Lock<u64>,
}

impl Drop for Owner {
    #[inline]
    fn drop(&mut self) {
        self.shared.close(&self.running);
    }
}

impl Pool {
    /// Submits a closure now, and returns a handle for its result. Closures start in submission order.
    ///
    /// Once it has started, the closure must return or [renew](Work::renew) its lease within one term (TTL), or it counts as
    /// hung. It runs at most once. It may submit to its own pool, but [not wait](PoolError::Reentrant) for the result.
    ///
    /// # Example
    ///
    /// See [`Pool`] and [`Work`].
    #[doc(alias("spawn", "execute", "submit"))]
    #[track_caller]
    pub fn run<R: Send + 'static>(
        &self,
        closure: impl FnOnce(&Work) -> R + Send + 'static,
    ) -> Run<R> {
        self.submit(PushOptions::new(), Box::new(closure))
    }

    /// Submits a closure as [`run`](Self::run) does. Closures with the same key run one at a time, in submission order.
    /// Those that wait for their key occupy no thread.
    ///
    /// A hung closure loses its key, so the key's next closure can overlap with it. Call [`Work::check`] under the lock
    /// that guards the data, or fence writes with [`Work::token`].
    ///
    /// Keys are identified by a 64-bit hash, so use one type for all of them: `7_u32` and `7_u64` differ.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Pool;
    /// use std::time::Duration;
    ///
    /// let pool = Pool::new(8, Duration::from_secs(30))?;
    /// let [first, second] = [(); 2].map(|()| pool.run_keyed("ann", |work| work.token()));
    /// assert!(first.wait()? < second.wait()?);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[track_caller]
    pub fn run_keyed<R: Send + 'static>(
        &self,
        key: impl Hash,
        closure: impl FnOnce(&Work) -> R + Send + 'static,
    ) -> Run<R> {
        self.submit(PushOptions::new().group(key), Box::new(closure))
    }

    #[track_caller]
    fn submit<R: Send + 'static>(
        &self,
        options: PushOptions,
        closure: Box<dyn FnOnce(&Work) -> R + Send>,
    ) -> Run<R> {
        let Owner { shared, clock, submitted, .. } = &*self.0;
        let slot = Arc::new(Slot::new(closure, clock.hold()));
        let id = {
            let mut submitted = submitted.lock();
            *submitted += 1;
            *submitted
        };
        Run::new(match shared.queue.push_with(id, slot.clone(), options) {
            Ok(()) if shared.fail_if_exhausted() && slot.has_failed(&PoolError::Exhausted) => {
                Err(PoolError::Exhausted)
            }
            Ok(()) => Ok(Queued { pool: shared.clone(), id, slot }),
            Err(PushError::Full(_) | PushError::GroupFull(_)) => Err(PoolError::Full),
            Err(_) => Err(PoolError::Closed),
        })
    }

    /// Returns how many closures are queued, running and hung.
    #[must_use]
    #[inline]
    pub fn stats(&self) -> Stats {
        let Shared { queue, hung, .. } = &*self.0.shared;
        let jobs = queue.stats();
        Stats { queued: jobs.ready + jobs.delayed, running: jobs.claimed, hung: *hung.lock() }
    }

    /// Rejects new closures, and gives those that are queued or running `grace` to finish. The reply is ready when they
    /// have, or at the deadline. It does not wait for hung threads.
    ///
    /// At the deadline, queued closures fail with [`PoolError::Closed`]. Running ones fail with
    /// [`PoolError::Interrupted`] and lose their leases. The shutdown proceeds even if the reply is dropped, and a second
    /// call can only shorten the grace.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::pool::{Pool, PoolError};
    /// use std::time::Duration;
    ///
    /// let pool = Pool::new(2, Duration::from_secs(30))?;
    /// pool.run(|_| println!("saved")).detach()?;
    /// pool.shutdown(Duration::from_secs(10)).wait(); // In a task: `.await`
    /// assert_eq!(pool.run(|_| ()).wait(), Err(PoolError::Closed));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use = "wait for the reply before the process exits"]
    #[inline]
    pub fn shutdown(&self, grace: Duration) -> Reply<()> {
        self.0.shared.close(&self.0.running);
        self.0.running.stop_after(grace)
    }
}

impl fmt::Debug for Pool {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("stats", &self.stats()).finish()
    }
}

/// The closures of a pool, by state. Returned by [`Pool::stats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Closures that wait for a thread or for their key.
    pub queued: usize,
    /// Closures that have a thread and a valid lease.
    pub running: usize,
    /// Closures that have lost their leases and not returned yet. Each keeps its thread.
    pub hung: usize,
}
