//! The answer to a request that was sent.

use core::fmt;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use crate::sync::block_on::{block_on, block_until};
use crate::sync::time;

/// The answer to a request that was sent already: ignore it, await it, or [wait](Self::wait) for it.
///
/// # Example
///
/// ```
/// use leasehold::Leases;
///
/// let leases = Leases::new();
/// leases.close(); // Sent, and not waited for.
/// assert_eq!(leases.close().wait(), Ok(()));
/// ```
pub struct Reply<T> {
    answer: Pin<Box<dyn Future<Output = T> + Send>>,
}

impl<T> Reply<T> {
    /// Returns a reply that is ready when the future is. This is for crates that send requests of their own.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Reply;
    ///
    /// let (sender, answer) = tokio::sync::oneshot::channel();
    /// let reply = Reply::new(async { answer.await.ok() });
    /// sender.send(7).unwrap(); // In another thread.
    /// assert_eq!(reply.wait(), Some(7));
    /// ```
    pub fn new(answer: impl Future<Output = T> + Send + 'static) -> Self {
        Self { answer: Box::pin(answer) }
    }

    /// Parks the thread until the answer has arrived.
    pub fn wait(mut self) -> T {
        block_on(self.answer.as_mut())
    }

    /// Parks the thread until the answer has arrived, or `limit` has passed by the system's clock. Returns `None` in
    /// that case; the caller can wait again.
    ///
    /// A task uses the time-out of its runtime.
    ///
    /// # Panics
    ///
    /// If it has returned the answer before.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let lease = leases.holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
    /// let mut closed = leases.close();
    /// assert_eq!(closed.wait_timeout(Duration::from_millis(5)), None);
    /// drop(lease);
    /// assert_eq!(closed.wait(), Ok(()));
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn wait_timeout(&mut self, limit: Duration) -> Option<T> {
        // A limit that is too long to be represented means no limit.
        block_until(self.answer.as_mut(), time::now().checked_add(limit))
    }
}

impl<T> Future for Reply<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.get_mut().answer.as_mut().poll(cx)
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}
