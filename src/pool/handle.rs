//! The pool as programs use it: submitting closures, and shutting down.

use core::any::Any;
use core::fmt;
use core::hash::{BuildHasher, BuildHasherDefault, Hash};
use core::time::Duration;
use std::hash::DefaultHasher;

use super::run::{Run, Submitted};
use super::state::{Duty, Shared};
use super::task::{Notice, Slot, Task};
use super::work::Work;
use crate::id::SourceId;
use crate::leases::Reply;
use crate::monitor::pool::PoolMetrics;
use crate::sync::std_arc::Arc;
use crate::threads::{OwnSeat, RunError};

/// How long a shutdown holds a paused clock for threads that exit, in real time. It is not a term, because a cancelled
/// closure may be stuck, and then the clock must reach the deadline.
#[cfg(feature = "tokio")]
const EXIT_HOLD: Duration = Duration::from_secs(1);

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
///
/// # Threads
///
/// Workers start on demand, outside tokio's context. An idle one spins briefly, and later exits, which drops its thread-locals.
///
/// The pool's threads also run wakers, and the destructors of closures and results. Do not block in those: submit slow
/// cleanup as a closure. A thread that blocks there is replaced after a term, and until then other callers' errors can
/// be delayed.
///
/// A destructor that calls `tokio::spawn` panics there, and **two such panics in one result abort the process**.
/// To prevent that, let each worker enter the runtime once, and stay in it:
///
/// ```
/// use leasehold::Pool;
/// use std::{cell::Cell, mem, time::Duration};
/// use tokio::runtime::Handle;
///
/// fn enter_once(runtime: &Handle) {
///     thread_local!(static HAS_ENTERED: Cell<bool> = const { Cell::new(false) });
///     if !HAS_ENTERED.replace(true) {
///         mem::forget(runtime.enter()); // The result may be dropped after the closure has returned.
///     }
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let pool = Pool::new(1, Duration::from_secs(30))?;
///     let runtime = Handle::current();
///     pool.run(move |_| enter_once(&runtime)).await?; // Begin each closure with this call.
///     assert!(pool.run(|_| Handle::try_current().is_ok()).await?);
///     Ok(())
/// }
/// ```
///
/// A closure that the pool discards, as at a shutdown, never runs. A helper thread drops it, outside the runtime.
/// So if a captured value spawns in its destructor, give it a `Handle`, and call `Handle::spawn`.
///
/// [`shutdown`](Self::shutdown) also waits for the destructors of the workers' thread-locals, until its grace ends.
/// On Windows such a destructor holds the loader lock: while it blocks, no thread can start, and `shutdown` can
/// miss its deadline.
#[derive(Clone)]
#[doc(alias("thread pool", "spawn_blocking", "executor", "watchdog"))]
pub struct Pool {
    pub(super) owner: Arc<Owner>,
    /// The ticks for which the leases of this handle's closures are valid.
    pub(super) validity: u64,
}

/// Closes the pool when no handle is left that could submit a closure.
pub(super) struct Owner {
    pub(super) shared: Arc<Shared>,
    pub(super) source: SourceId,
    #[cfg(feature = "tokio")]
    pub(super) paused: Option<super::paused::PausedClock>,
}

impl Drop for Owner {
    #[inline]
    fn drop(&mut self) {
        if !self.shared.is_forked() {
            let mut state = self.shared.state.lock();
            state.close(None);
            // The process may exit before the supervisor runs again.
            state.failures.report();
        }
    }
}

impl Pool {
    /// Submits a closure now, and returns a handle for its result. Closures start in submission order.
    ///
    /// Once it has started, the closure must return or [renew](Work::renew) its lease within one term (TTL), or it counts as
    /// hung. It runs at most once. It may submit to its own pool, but [not wait](super::PoolError::Reentrant) for the result.
    ///
    /// # Logging
    ///
    /// With the feature `tracing`, a closure runs in its caller's span and reports to that span's subscriber. A hang causes
    /// a warning with the call `site`, and keeps the span and its parents open. To let the parents close, submit from a
    /// span with `parent: None`.
    ///
    /// Without a subscriber, only [detached](Run::detach) closures are reported, on standard error, when they hang or are
    /// discarded. For the others, the caller gets the error.
    #[doc(alias("spawn", "execute", "submit"))]
    #[track_caller]
    pub fn run<R: Send + 'static>(
        &self,
        closure: impl FnOnce(&Work) -> R + Send + 'static,
    ) -> Run<R> {
        self.submit(None, closure)
    }

    /// Submits a closure as [`run`](Self::run) does. Closures with the same key run one at a time, in submission order.
    /// Those that wait for their key occupy no thread.
    ///
    /// A hung closure loses its key, so the key's next closure can overlap with it. Call [`Work::check`] under the lock
    /// that guards the data, or fence writes with [`Work::token`].
    ///
    /// Keys are identified by a 64-bit hash, so use one type for all of them: `7_u32` and `7_u64` differ.
    ///
    /// # Overload
    ///
    /// Only a key's first closure has a place in the queue. A backlog that is longer than the callers' timeouts could
    /// therefore starve a busy key: each of its closures would join at the back, and time out on its way to the front.
    ///
    /// So when a key's first closure is cancelled, the next one of that key takes over its place, if it has been submitted
    /// by then. Such an *inherited* place outlasts any timeout, and so reaches the front.
    ///
    /// Inherited places could in turn fill the front, and starve all other calls. So they get at most every second turn on
    /// a thread, while other closures are ready. Those others share the remaining turns in FIFO order. They include busy
    /// keys too, as a key rejoins at the back whenever one of its closures has run.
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
        self.submit(Some(BuildHasherDefault::<DefaultHasher>::default().hash_one(key)), closure)
    }

    #[track_caller]
    fn submit<R: Send + 'static>(
        &self,
        key: Option<u64>,
        closure: impl FnOnce(&Work) -> R + Send + 'static,
    ) -> Run<R> {
        #[cfg(feature = "tracing")]
        let span = crate::threads::span::CallerSpan::current();
        let slot = Slot::new(move |work: &dyn Any| {
            #[cfg(feature = "tracing")]
            let _entered = span.enter();
            closure(work.downcast_ref().expect("a worker passes its lease"))
        });
        let task = Arc::new(Task::new(key, self.validity, self.notice(), slot));
        Run::new(Submitted::new(&self.owner.shared, task))
    }

    #[inline]
    fn notice(&self) -> Notice {
        #[cfg(feature = "tokio")]
        if let Some(paused) = &self.owner.paused {
            let rate = self.owner.shared.clock.rate();
            return Notice::holding(paused.hold(rate.duration_ceil(self.validity) * 8 / 9));
        }
        Notice::default()
    }

    /// Returns a handle to the same pool whose closures have another term.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the term is zero or longer than 13 days.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Pool;
    /// use std::time::Duration;
    ///
    /// let pool = Pool::new(8, Duration::from_secs(5))?;
    /// let backup = pool.with_term(Duration::from_secs(600))?.run(|_| "may take ten minutes");
    /// backup.wait()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[inline]
    pub fn with_term(&self, term: Duration) -> Result<Self, RunError> {
        let validity = self.owner.shared.clock.validity(term);
        let validity = validity.map_err(|reason| RunError::Invalid(reason.into()))?;
        Ok(Self { owner: self.owner.clone(), validity })
    }

    /// Returns how many closures are queued, running and hung.
    #[must_use]
    #[inline]
    pub fn stats(&self) -> Stats {
        if self.owner.shared.is_forked() {
            return Stats::default();
        }
        let state = self.owner.shared.state.lock();
        Stats { queued: state.queue.len(), running: state.queue.running(), hung: state.hung }
    }

    /// Returns the gauges of [`stats`](Self::stats), and counters of how closures have ended. In a forked child, all are zero.
    #[must_use]
    #[inline]
    pub fn metrics(&self) -> PoolMetrics {
        if self.owner.shared.is_forked() {
            return PoolMetrics::default();
        }
        let state = self.owner.shared.state.lock();
        PoolMetrics {
            queued: state.queue.len() as u64,
            running: state.queue.running() as u64,
            hung: state.hung as u64,
            finished: state.finished,
            panicked: state.failures.panicked,
            hangs: state.failures.hangs,
            rejected: state.failures.rejected,
            cancelled: state.failures.cancelled,
            source: self.owner.source,
        }
    }

    /// Rejects new closures, and gives those that are queued or running `grace` to finish. They can
    /// [find out](Work::is_stopping). The reply is ready when they have finished and the threads have destroyed their
    /// thread-locals, or at the deadline. It waits neither for hung threads, nor for a closure that waits for it.
    ///
    /// At the deadline, queued closures fail with [`Closed`](super::PoolError::Closed). Running ones fail with
    /// [`Interrupted`](super::PoolError::Interrupted) and lose their leases. The shutdown proceeds even if the reply is dropped, and a second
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
        let pool = self.owner.shared.clone();
        if pool.is_forked() {
            return Reply::new(async {});
        }
        let ticks = pool.clock.rate().ticks_floor(grace).saturating_add(1);
        // Without a grace it must not wait for the next tick, which a manual clock may never reach.
        let deadline = if grace.is_zero() { 0 } else { pool.clock.now().saturating_add(ticks) };
        // Reject new closures. From here on the supervisor retires idle workers, and keeps the deadline.
        let mut state = pool.state.lock();
        state.close(Some(deadline));
        // Ask the running closures to stop. That runs their wakers, so release the lock first.
        let signals = Vec::from_iter(state.seats.iter().filter_map(|(_, seat)| match &seat.duty {
            Duty::Running(task) => Some(task.stop_signal()),
            _ => None,
        }));
        drop(state);
        signals.iter().for_each(|signal| signal.raise());
        #[cfg(feature = "tokio")]
        let owner = self.owner.clone();
        Reply::new(async move {
            if pool.is_forked() {
                return;
            }
            // A paused clock would jump to the deadline while the threads exit. This also keeps the closures' hold.
            #[cfg(feature = "tokio")]
            let _hold = owner.paused.as_ref().and_then(|paused| paused.hold(EXIT_HOLD));
            // Wait until the supervisor has stopped the pool.
            let Some(seat) = OwnSeat::under(&pool.supervisor) else {
                return pool.done.raised().await;
            };
            // A closure cannot wait for itself. Another thread takes this one's place, to finish the queued closures.
            pool.state.lock().set_active(seat, false);
            pool.supervisor.wake();
            pool.others_done.raised().await;
        })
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
    /// Threads that the pool has given up on, and that have not exited yet. They are in a closure that has lost its
    /// lease, or have spent a term in a destructor or a waker.
    pub hung: usize,
}
