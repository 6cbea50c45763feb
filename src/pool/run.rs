//! The caller's side of a submitted closure.

use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;
use core::{fmt, mem};

use super::clock::PoolClock;
use super::error::PoolError;
use super::state::Shared;
use super::task::{Caller, TaskRef};
use crate::sync::block_on::block_until;
use crate::sync::std_arc::Arc;
use crate::threads::OwnSeat;
use crate::timers::{Timeout, TimeoutEntry};

/// The result of a closure that was submitted to a [`Pool`](super::Pool): await it in a task, or [wait](Self::wait) for
/// it in a thread.
///
/// # Cancel safety
///
/// Dropping it cancels the closure. If that has not started, it never does, and frees its capacity. If it has, it runs
/// on, keeps its key, and can [find out](super::Work::is_cancelled). `&mut Run` can be used in `select!`. A closure or a
/// result that is dropped with it cannot panic in the caller.
///
/// The caller's thread drops cancelled closures, those rejected at submission, and finished results that were never read.
///
/// # Panics
///
/// Panics if it is polled after it has completed.
#[must_use = "dropping this cancels the closure: await it, or call `wait` or `detach`"]
pub struct Run<R> {
    /// `None` once it has completed.
    submitted: Option<Result<Submitted, PoolError>>,
    timeout: Timeout,
    /// Only the submitter knows that `R` is `'static`.
    take_result: fn(&TaskRef) -> Option<R>,
}

pub(super) struct Submitted {
    pool: Arc<Shared>,
    task: TaskRef,
    /// Its index in the queue.
    index: usize,
    /// Its entry among the supervisor's timeouts.
    timer: Option<TimeoutEntry>,
}

const COMPLETED: &str = "the result of a closure was already returned";

impl Submitted {
    #[inline]
    pub(super) fn new(pool: &Arc<Shared>, task: TaskRef) -> Result<Self, PoolError> {
        Ok(Self { index: pool.submit(&task)?, pool: pool.clone(), task, timer: None })
    }

    /// Polls for the outcome. After an error, the caller has [left](Self::leave).
    #[inline]
    fn poll(&mut self, timeout: &mut Timeout, cx: &mut Context<'_>) -> Poll<Result<(), PoolError>> {
        // Even if a thread is free now, so that the mistake does not show only under load.
        let error = if OwnSeat::under(&self.pool.supervisor).is_some() {
            PoolError::Reentrant
        } else {
            let clock = &self.pool.clock;
            let tick = timeout.limit.and_then(|_| timeout.start(clock.rate(), || clock.now()));
            if let Poll::Ready(outcome) = self.task.poll(cx.waker(), tick.unwrap_or(u64::MAX)) {
                return Poll::Ready(outcome);
            }
            if self.pool.is_forked() {
                self.leave(Caller::Cancelled);
                return Poll::Ready(Err(PoolError::Interrupted));
            }
            let Some(tick) = tick else { return Poll::Pending };
            match clock {
                PoolClock::Of(time) => ready!(timeout.poll(time, cx)),
                PoolClock::System(_) if timeout.is_zero() || clock.now() >= tick => {}
                PoolClock::System(_) => {
                    self.set_timer(tick, cx.waker());
                    return Poll::Pending;
                }
            }
            PoolError::TimedOut
        };
        self.leave(Caller::Cancelled);
        Poll::Ready(Err(error))
    }

    /// Replaces the entry, as the task may have another waker.
    #[inline]
    fn set_timer(&mut self, tick: u64, waker: &Waker) {
        let Shared { timeouts, supervisor, .. } = &*self.pool;
        self.timer = Some(timeouts.add(tick, waker.clone(), &|| supervisor.wake()));
    }

    /// Returns whether the closure had already failed.
    #[inline]
    fn leave(&self, caller: Caller) -> bool {
        self.task.leave(caller, || {
            if !self.pool.is_forked() {
                self.pool.state.lock().cancel(self.index, &self.task);
            }
        })
    }

    #[inline]
    fn detach(self) {
        let has_failed = self.leave(Caller::Detached);
        if has_failed && !self.pool.is_forked() {
            self.task.report_to(&mut self.pool.state.lock().failures);
            self.pool.supervisor.wake();
        }
    }
}

impl Drop for Submitted {
    #[inline]
    fn drop(&mut self) {
        if self.timer.is_some() && self.pool.is_forked() {
            // A thread that stayed behind in the fork may hold the lock of its stripe.
            mem::forget(self.timer.take());
        }
    }
}

impl<R: 'static> Run<R> {
    pub(super) fn new(submitted: Result<Submitted, PoolError>) -> Self {
        let take_result = |task: &TaskRef| {
            let mut result = None::<R>;
            task.payload.take_result(&mut result);
            result
        };
        Self { submitted: Some(submitted), timeout: Timeout::default(), take_result }
    }
}

impl<R> Run<R> {
    /// Sets the longest time to wait for the result, in the queue and on a thread together (default: no limit). It counts
    /// from the first poll or from `wait`, and needs no runtime's timer. When it passes, the closure is cancelled.
    /// That neither stops a running closure nor fails its [`renew`](super::Work::renew).
    ///
    /// A task that is polled late still gets a finished result, unless the closure has [seen](super::Work::is_cancelled)
    /// the cancellation.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Blocks until the closure has returned, and returns its result.
    ///
    /// # Errors
    ///
    /// Returns [`PoolError`] if the closure hung, panicked or was rejected, the timeout or the shutdown deadline passed,
    /// or the calling thread belongs to the pool.
    pub fn wait(mut self) -> Result<R, PoolError> {
        let until = self.timeout.take_deadline();
        block_until(pin!(&mut self), until).unwrap_or(Err(PoolError::TimedOut))
    }

    /// Lets the closure run without a caller or a timeout. Its result or error is discarded.
    ///
    /// `Ok` means that it is queued, and it may still never run. A shutdown discards it when the grace ends. Hung threads
    /// can make it fail with [`Exhausted`](PoolError::Exhausted). The pool logs both, and also a hang. Without a `tracing`
    /// subscriber it prints their numbers to standard error: those of hangs at most once per second, and when it stops or is dropped.
    /// So `process::exit` can lose the last second's hangs.
    ///
    /// # Errors
    ///
    /// Returns [`PoolError::Full`], [`PoolError::Exhausted`] or [`PoolError::Closed`] if the pool rejected the closure.
    pub fn detach(mut self) -> Result<(), PoolError> {
        let Some(submitted) = self.submitted.take() else { return Ok(()) };
        submitted.map(Submitted::detach)
    }
}

impl<R> Future for Run<R> {
    type Output = Result<R, PoolError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { submitted, timeout, take_result } = self.get_mut();
        let outcome = match submitted.as_mut().expect(COMPLETED) {
            Err(rejected) => Err(rejected.clone()),
            Ok(submitted) => ready!(submitted.poll(timeout, cx))
                .map(|()| take_result(&submitted.task).expect("the closure has returned")),
        };
        *submitted = None;
        Poll::Ready(outcome)
    }
}

impl<R> Drop for Run<R> {
    fn drop(&mut self) {
        if let Some(Ok(submitted)) = &self.submitted {
            submitted.leave(Caller::Cancelled);
        }
    }
}

impl<R> fmt::Debug for Run<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("timeout", &self.timeout.limit).finish_non_exhaustive()
    }
}
