//! The future of one call, and its timeout.

use core::fmt;
use core::future::Future;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;
use std::borrow::Cow;

use pin_project_lite::pin_project;

use super::cycles::TimeoutScope;
use crate::key::Key;
use crate::leases::{AcquireError, Leases};
use crate::sync::block_on::block_until_with_spare;
use crate::sync::proven::Proven;
use crate::timers::Timeout;

pin_project! {
    /// The future of [`Flights::run`](super::Flights::run) and its variants. Await it in a task, or [wait](Self::wait) for it
    /// in a thread.
    ///
    /// # Cancel safety
    ///
    /// Dropping it leaves the flight. If it was the leader, its fill is dropped and one waiter takes over immediately.
    ///
    /// # Panics
    ///
    /// Panics if it is polled after it was ready.
    #[must_use = "a fill runs only when its call is awaited or waited for"]
    pub struct Run<'a, K: Key, F> {
        // `None` after the timeout.
        #[pin]
        call: Option<F>,
        leases: Proven<Cow<'a, Leases<K>>>,
        timeout: Timeout,
    }
}

impl<'a, K: Key, T, F: Future<Output = Result<T, AcquireError>>> Run<'a, K, F> {
    pub(super) fn new(leases: Cow<'a, Leases<K>>, call: F) -> Self {
        Self { call: Some(call), leases: Proven::new(leases), timeout: Timeout::default() }
    }

    /// Sets the longest time to wait for a result (default: no limit). It then fails with [`AcquireError::TimedOut`].
    ///
    /// The limit includes this caller's own fill, which is dropped at its next `.await`. A task measures it by the clock
    /// of the leases, and [`wait`](Self::wait) by the system clock.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Blocks the thread until there is a result. The fill runs on this thread, and may block. In async code, await the
    /// call instead.
    ///
    /// # Errors
    ///
    /// See [`Flights::run`](super::Flights::run).
    ///
    /// # Panics
    ///
    /// Panics if this caller's fill does, or if the call was already awaited to its end.
    pub fn wait(mut self) -> Result<T, AcquireError> {
        let call = self.call.expect("a call was polled after it was ready");
        let _scope = TimeoutScope::blocking(self.timeout.limit);
        let until = self.timeout.take_deadline();
        block_until_with_spare(pin!(call), until).unwrap_or(Err(AcquireError::TimedOut))
    }
}

impl<K: Key, T, F: Future<Output = Result<T, AcquireError>>> Future for Run<'_, K, F> {
    type Output = Result<T, AcquireError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let (mut call, timeout) = (this.call, this.timeout);
        let running = call.as_mut().as_pin_mut().expect("a call was polled after it was ready");
        let _scope = TimeoutScope::polling(timeout.limit);
        let result = match running.poll(cx) {
            Poll::Ready(result) => result,
            Poll::Pending if timeout.poll(this.leases.timebase(), cx).is_ready() => {
                Err(AcquireError::TimedOut)
            }
            Poll::Pending => return Poll::Pending,
        };
        // Leaves the flight now, even if the caller keeps this future.
        call.set(None);
        *timeout = Timeout::default();
        Poll::Ready(result)
    }
}

impl<K: Key, F> fmt::Debug for Run<'_, K, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("timeout", &self.timeout.limit).finish_non_exhaustive()
    }
}
