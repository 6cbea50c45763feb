//! The answer to a request that was sent.

use core::fmt;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use crate::sync::block_on::{block_on, block_until};
use crate::sync::time;

/// A future for the result of an operation that has already started. Await it, [wait](Self::wait) for it, or drop it.
///
/// # Cancel safety
///
/// Dropping a reply discards the result, and does not cancel the operation. Each call starts another operation, so make the
/// call outside a `select!` loop, and poll `&mut reply` in it.
///
/// # Example
///
/// ```
/// use leasehold::Leases;
///
/// let leases = Leases::new();
/// leases.close(); // Takes effect even if the reply is never awaited.
/// assert_eq!(leases.close().wait(), Ok(()));
/// ```
pub struct Reply<T> {
    answer: Answer<T>,
}

enum Answer<T> {
    /// `None` once it was returned.
    Ready(Option<T>),
    Later(Pin<Box<dyn Future<Output = T> + Send>>),
}

impl<T> Reply<T> {
    /// Wraps a future for the result of an operation that has already started. This is for backend crates.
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
        Self { answer: Answer::Later(Box::pin(answer)) }
    }

    /// Wraps a result without an allocation.
    pub(crate) fn ready(answer: T) -> Self
    where
        T: Send,
    {
        Self { answer: Answer::Ready(Some(answer)) }
    }

    /// Blocks the thread until the result is ready. In async code, await the reply instead.
    pub fn wait(mut self) -> T {
        self.take_if_ready().unwrap_or_else(|| block_on(Pin::new(&mut self)))
    }

    /// Blocks the thread until the result is ready or `limit` has elapsed on the system clock. Returns `None` on
    /// timeout, after which you can wait again.
    ///
    /// In async code, use the runtime's timeout instead.
    ///
    /// # Panics
    ///
    /// May panic if the result was already returned.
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
        let until = time::now().checked_add(limit);
        self.take_if_ready().or_else(|| block_until(Pin::new(self), until))
    }

    /// Polls without a waker. In process most replies are ready, and a thread's waker costs an allocation.
    fn take_if_ready(&mut self) -> Option<T> {
        match Pin::new(self).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answer) => Some(answer),
            Poll::Pending => None,
        }
    }
}

// SAFETY: the future is `Send`, and only `ready` stores a result, which requires that of it.
unsafe impl<T> Send for Reply<T> {}

// The result is never pinned.
impl<T> Unpin for Reply<T> {}

impl<T> Future for Reply<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        match &mut self.get_mut().answer {
            Answer::Ready(answer) => {
                Poll::Ready(answer.take().expect("a reply was polled after it was ready"))
            }
            Answer::Later(answer) => answer.as_mut().poll(cx),
        }
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}
