//! The caller's side of a submitted closure.

use core::fmt;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;

use super::backend::Shared;
use super::error::PoolError;
use super::task::Slot;
use crate::holder::{Timeout, block_until};
use crate::sync::std_arc::Arc;

/// The result of a closure that was submitted to a [`Pool`](super::Pool): await it in a task, or [wait](Self::wait) for
/// it in a thread.
///
/// # Cancel safety
///
/// Dropping it cancels the closure. If that has not started, it never does, and frees its capacity. If it has, it runs
/// on, keeps its key, and can [find out](super::Work::is_cancelled). `&mut Run` can be used in `select!`.
///
/// # Panics
///
/// Panics if it is polled after it has completed.
#[must_use = "dropping this cancels the closure: await it, or call `wait` or `detach`"]
pub struct Run<R> {
    /// `None` once it has completed.
    submitted: Option<Result<Queued<R>, PoolError>>,
    timeout: Timeout,
}

pub(super) struct Queued<R> {
    pub(super) pool: Arc<Shared>,
    pub(super) id: u64,
    pub(super) slot: Arc<Slot<R>>,
}

const COMPLETED: &str = "the result of a closure was already returned";

impl<R> Run<R> {
    pub(super) fn new(submitted: Result<Queued<R>, PoolError>) -> Self {
        Self { submitted: Some(submitted), timeout: Timeout::default() }
    }

    /// Sets the longest time to wait for the result, in the queue and on a thread together (default: no limit). It counts
    /// from the first poll or from `wait`, and needs no runtime's timer. When it passes, the closure is cancelled.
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
    /// # Errors
    ///
    /// Returns [`PoolError::Full`], [`PoolError::Exhausted`] or [`PoolError::Closed`] if the pool rejected the closure.
    pub fn detach(mut self) -> Result<(), PoolError> {
        let Some(submitted) = self.submitted.take() else { return Ok(()) };
        submitted.map(|queued| queued.slot.forget_timeout())
    }

    fn cancel(&mut self) {
        let Some(Ok(Queued { pool, id, slot })) = self.submitted.take() else { return };
        if let Some(_unstarted) = slot.cancel() {
            // If a thread has claimed the task meanwhile, it finds no closure and finishes it.
            pool.queue.remove(id);
        }
    }
}

// The result is moved, never pinned.
impl<R> Unpin for Run<R> {}

impl<R> Future for Run<R> {
    type Output = Result<R, PoolError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let error = match this.submitted.as_ref().expect(COMPLETED) {
            Err(rejected) => rejected.clone(),
            // Even if a thread is free now, so that the mistake does not show only under load.
            Ok(queued) if queued.pool.owns_this_thread() => PoolError::Reentrant,
            Ok(Queued { pool, slot, .. }) => {
                let leases = pool.queue.leases();
                let timeout =
                    this.timeout.start(leases.rate(), || leases.now()).unwrap_or(u64::MAX);
                if let Poll::Ready(outcome) = slot.poll(cx, timeout) {
                    this.submitted = None;
                    return Poll::Ready(outcome);
                }
                core::task::ready!(this.timeout.poll(leases.timebase(), cx));
                PoolError::TimedOut
            }
        };
        this.cancel();
        Poll::Ready(Err(error))
    }
}

impl<R> Drop for Run<R> {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl<R> fmt::Debug for Run<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("timeout", &self.timeout.limit).finish_non_exhaustive()
    }
}
