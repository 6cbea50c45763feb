//! Waiting for the end of a lease.
#![cfg_attr(not(feature = "jobs"), allow(dead_code, reason = "the runner uses the rest"))]

use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use crate::key::Key;
use crate::leases::common::error::{Cause, Lost};
use crate::leases::state::Tenure;
use crate::sync::block_on::block_on;

/// A future that completes with the [`Cause`] when a lease ends. Created by [`Lease::ended`](crate::Lease::ended).
///
/// # Cancel safety
///
/// This future is cancel safe. Dropping it does not affect the lease.
///
/// # Example
///
/// ```
/// use leasehold::{Cause, Leases};
/// use std::time::Duration;
///
/// let me = Leases::new().holder("ann", Duration::from_secs(5));
/// let lease = me.acquire("report").wait()?;
/// let watcher = std::thread::spawn({
///     let ended = lease.ended();
///     move || ended.wait()
/// });
/// me.end();
/// assert_eq!(watcher.join().unwrap(), Cause::HolderEnded);
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
#[must_use = "a future does nothing unless it is polled or waited for"]
pub struct Ended<K: Key = String> {
    tenure: Tenure<K>,
    /// The index of its waker, which is woken when the lease ends.
    waker_index: Option<usize>,
}

impl<K: Key> Ended<K> {
    pub(in crate::leases) fn new(tenure: Tenure<K>) -> Self {
        Self { tenure, waker_index: None }
    }

    /// Registers a task that is also woken when the lease is revoked.
    pub(crate) fn register(&mut self, task: &Waker) {
        self.tenure.watch(&mut self.waker_index, task);
    }

    /// Returns whether a pending wait has left the lease a distant deadline, which nothing has taken since.
    pub(crate) fn keeps_distant_deadline(&self) -> bool {
        self.tenure.keeps_distant_deadline()
    }

    /// Blocks the thread until the lease has ended, and returns the cause.
    pub fn wait(self) -> Cause {
        block_on(pin!(self))
    }

    /// Runs the work until it is done or the lease ends. The work is dropped when this returns.
    ///
    /// This stores the work twice, so pass a pinned reference to the user's.
    pub(crate) async fn unless_over<F: Future>(mut self, work: F) -> Result<F::Output, Lost> {
        let mut work = pin!(work);
        self.tenure.check()?;
        poll_fn(|cx| self.poll_work(work.as_mut(), cx)).await
    }

    /// Polls the work unless the lease has ended.
    #[inline(always)]
    pub(in crate::leases) fn poll_work<F: Future>(
        &mut self,
        work: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<F::Output, Lost>> {
        if self.tenure.cause().is_none()
            && let Poll::Ready(output) = work.poll(cx)
        {
            return Poll::Ready(Ok(output));
        }
        // Last, so that work which is ready at once needs no waker.
        Pin::new(&mut *self).poll(cx).map(|cause| Err(self.tenure.lost(cause, Duration::ZERO)))
    }
}

impl<K: Key> Future for Ended<K> {
    type Output = Cause;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Cause> {
        let this = self.get_mut();
        this.tenure.poll_end(&mut this.waker_index, cx.waker())
    }
}

impl<K: Key> Drop for Ended<K> {
    fn drop(&mut self) {
        self.tenure.unwatch(&mut self.waker_index);
    }
}

impl<K: Key> fmt::Debug for Ended<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ended").field("cause", &self.tenure.cause()).finish_non_exhaustive()
    }
}

/// Waits until the next request can be granted what a lease held.
pub(in crate::leases) async fn key_free<K: Key>(tenure: Tenure<K>) {
    let mut ended = Ended::new(tenure);
    poll_fn(|cx| ended.tenure.poll_key_free(&mut ended.waker_index, cx.waker())).await;
}
