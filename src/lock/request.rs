//! Requests for a lock, with and without limits.

use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;

use super::error::{LockError, cannot_lock};
use super::time::Time;
use crate::holder::AcquireError;
use crate::sync::block_on::block_until;
use crate::time::Timeout;

/// The limits of a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// Only a thread can measure one that is not zero: the clock of the leases is frozen.
    pub(super) timeout: Option<Duration>,
    pub(super) max_waiters: Option<usize>,
}

/// What a request yields: a guard, or a `Vec` of guards. Other crates can neither name nor implement this.
pub trait Locked: Sized {
    /// What a request borrows, so that it writes no reference count that all threads share.
    type Lock: 'static;
    /// The request for its leases.
    type Pending;

    /// Returns the clock of timeouts.
    fn time(lock: &Self::Lock) -> &Time;

    /// Sets the limits, before the first poll.
    fn limit(pending: Self::Pending, limits: Limits) -> Self::Pending;

    /// Blocks the thread until the request is ready.
    fn wait(lock: &Self::Lock, pending: Self::Pending) -> Result<Self, AcquireError>;

    /// Polls the request.
    fn poll(
        lock: &Self::Lock,
        pending: &mut Self::Pending,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self, AcquireError>>;
}

/// A request for a guard `G`, or for a `Vec` of guards. Await it in a task, or [wait](Self::wait) for it in a thread.
///
/// # Cancel safety
///
/// Dropping the request leaves the queue, and unlocks whatever it was granted. As with any fair lock, a request that
/// stays alive but is no longer polled blocks its key once its turn has come. That is
/// [reported](super::Report::is_unpolled) like a guard.
///
/// # Panics
///
/// Panics if it is polled after it was ready, or if dozens of keys with the same hash are locked at once.
#[must_use = "a request locks nothing until it is awaited or waited for"]
pub struct Request<'a, G: Locked> {
    pending: G::Pending,
    lock: &'a G::Lock,
    is_polled: bool,
}

impl<'a, G: Locked> Request<'a, G> {
    #[inline(always)]
    pub(super) fn new(pending: G::Pending, lock: &'a G::Lock) -> Self {
        Self { pending, lock, is_polled: false }
    }

    /// Blocks the thread until it has the lock. In async code, await the request instead.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(self) -> G {
        G::wait(self.lock, self.pending).unwrap_or_else(|error| cannot_lock(&error))
    }

    /// Makes the request fail with [`LockError::TimedOut`] if it has waited for `limit`. With zero, it does not wait.
    ///
    /// This needs no runtime. The first task that has to wait with a timeout starts the crate's sweeper thread.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{KeyedLock, lock::LockError};
    /// use std::time::Duration;
    ///
    /// let files: KeyedLock = KeyedLock::new();
    /// let _guard = files.lock("a.txt").wait();
    /// let second = files.lock("a.txt").timeout(Duration::from_millis(5)).max_waiters(100);
    /// assert_eq!(second.wait().unwrap_err(), LockError::TimedOut);
    /// ```
    pub fn timeout(self, limit: Duration) -> LimitedRequest<'a, G> {
        self.limited().timeout(limit)
    }

    /// Makes the request fail at once with [`LockError::QueueFull`] if it would queue behind `limit` or more waiters.
    /// Guards do not count. Call it before the first poll.
    pub fn max_waiters(self, limit: usize) -> LimitedRequest<'a, G> {
        self.limited().max_waiters(limit)
    }

    fn limited(self) -> LimitedRequest<'a, G> {
        let Self { pending, lock, is_polled } = self;
        let timeout = Timeout::default();
        LimitedRequest { pending: Some(pending), lock, is_polled, timeout, max_waiters: None }
    }

    /// Returns the guard if that takes no waiting.
    #[inline]
    pub(super) fn now_or_never(self) -> Option<G> {
        self.timeout(Duration::ZERO).wait().ok()
    }
}

// Nothing in it is pinned.
impl<G: Locked> Unpin for Request<'_, G> {}

impl<G: Locked> Future for Request<'_, G> {
    type Output = G;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<G> {
        let this = self.get_mut();
        this.is_polled = true;
        G::poll(this.lock, &mut this.pending, cx)
            .map(|it| it.unwrap_or_else(|error| cannot_lock(&error)))
    }
}

impl<G: Locked> fmt::Debug for Request<'_, G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").finish_non_exhaustive()
    }
}

/// A [`Request`] with a timeout or a bound on waiters, which can therefore fail. It is cancel safe in the same way.
///
/// # Panics
///
/// Panics as a `Request` does, and if a task needs the sweeper thread and the system cannot start it.
#[must_use = "a request locks nothing until it is awaited or waited for"]
pub struct LimitedRequest<'a, G: Locked> {
    /// `None` once it is ready.
    pending: Option<G::Pending>,
    lock: &'a G::Lock,
    is_polled: bool,
    timeout: Timeout,
    max_waiters: Option<usize>,
}

const POLLED_AGAIN: &str = "a request was polled after it was ready";

impl<G: Locked> LimitedRequest<'_, G> {
    /// Sets the longest time to wait, like [`Request::timeout`].
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout = Timeout::default();
        self.timeout.limit = Some(limit);
        self
    }

    /// Sets the bound on waiters, like [`Request::max_waiters`].
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.max_waiters = Some(limit);
        self
    }

    /// Blocks the thread until it has the lock. The timeout follows the system clock. In async code, await the request
    /// instead.
    ///
    /// # Errors
    ///
    /// Returns the [`LockError`] of the limit that was reached.
    ///
    /// # Panics
    ///
    /// Panics if the request was already polled to completion.
    #[inline]
    pub fn wait(mut self) -> Result<G, LockError> {
        let mut pending = self.pending.take().expect(POLLED_AGAIN);
        let result = if self.is_polled {
            let request = pin!(poll_fn(|cx| G::poll(self.lock, &mut pending, cx)));
            block_until(request, self.timeout.take_deadline())
                .unwrap_or(Err(AcquireError::TimedOut))
        } else {
            let limits = Limits { timeout: self.timeout.limit, max_waiters: self.max_waiters };
            G::wait(self.lock, G::limit(pending, limits))
        };
        result.map_err(LockError::of)
    }
}

// Nothing in it is pinned.
impl<G: Locked> Unpin for LimitedRequest<'_, G> {}

impl<G: Locked> Future for LimitedRequest<'_, G> {
    type Output = Result<G, LockError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if !this.is_polled {
            this.is_polled = true;
            let timeout = this.timeout.limit.filter(Duration::is_zero);
            let limits = Limits { timeout, max_waiters: this.max_waiters };
            this.pending = this.pending.take().map(|pending| G::limit(pending, limits));
        }
        let result = match G::poll(this.lock, this.pending.as_mut().expect(POLLED_AGAIN), cx) {
            Poll::Ready(result) => result.map_err(LockError::of),
            Poll::Pending if this.timeout.limit.is_none() => return Poll::Pending,
            Poll::Pending => {
                core::task::ready!(this.timeout.poll(G::time(this.lock).get(), cx));
                Err(LockError::TimedOut)
            }
        };
        // Leaves the queue and cancels the timer, even if the caller keeps the future.
        (this.pending, this.timeout) = (None, Timeout::default());
        Poll::Ready(result)
    }
}

impl<G: Locked> fmt::Debug for LimitedRequest<'_, G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LimitedRequest")
            .field("timeout", &self.timeout.limit)
            .field("max_waiters", &self.max_waiters)
            .finish_non_exhaustive()
    }
}
