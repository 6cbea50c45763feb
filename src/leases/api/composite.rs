//! A request that consists of several others, and the steps that such requests share.
#![cfg_attr(not(feature = "distributed"), allow(dead_code, reason = "remote leases use the rest"))]

use core::future::{Future, poll_fn};
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::time::Instant;

use super::acquire::Acquire;
use super::lease::Lease;
use crate::key::Key;
use crate::leases::common::error::AcquireError;
use crate::sync::convoy::block_for_lease;
use crate::sync::std_arc::Arc;
use crate::sync::time;
use crate::timers::{Timebase, Timeout};

pub(super) type BoxedRequest<T> = Pin<Box<dyn Future<Output = Result<T, AcquireError>> + Send>>;

/// Runs a request and drops it at its time limit. A limit of zero sets no timer: such a request does not queue, and
/// ends with the backend's response.
pub(in crate::leases) struct Composite<T> {
    request: Option<BoxedRequest<T>>,
    timeout: Timeout,
}

impl<T> Composite<T> {
    pub(in crate::leases) fn new(
        request: impl Future<Output = Result<T, AcquireError>> + Send + 'static,
    ) -> Self {
        Self::from_boxed(Box::pin(request))
    }

    pub(super) fn from_boxed(request: BoxedRequest<T>) -> Self {
        Self { request: Some(request), timeout: Timeout::default() }
    }

    /// Blocks the thread until the request is ready.
    pub(in crate::leases) fn wait(&mut self, limit: Option<Duration>) -> Result<T, AcquireError> {
        self.wait_until(deadline_after(limit))
    }

    /// Like [`wait`](Self::wait), with the result of an earlier [`deadline_after`].
    pub(super) fn wait_until(&mut self, until: Option<Instant>) -> Result<T, AcquireError> {
        let mut request = self.request.take().expect("a request was polled after it was ready");
        block_for_lease(request.as_mut(), until, None).unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Polls the request.
    pub(in crate::leases) fn poll(
        &mut self,
        limit: Option<Duration>,
        time: &Arc<dyn Timebase>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, AcquireError>> {
        let request = self.request.as_mut().expect("a request was polled after it was ready");
        self.timeout.limit = limit.filter(|limit| !limit.is_zero());
        let result = match request.as_mut().poll(cx) {
            Poll::Ready(result) => result,
            Poll::Pending if self.timeout.poll(time, cx).is_ready() => Err(AcquireError::TimedOut),
            Poll::Pending => return Poll::Pending,
        };
        // Releases what the request holds, even if the caller keeps the future.
        (self.request, self.timeout) = (None, Timeout::default());
        Poll::Ready(result)
    }
}

/// Returns when a thread gives up a [`Composite`] that it begins now.
#[inline]
pub(super) fn deadline_after(limit: Option<Duration>) -> Option<Instant> {
    let limit = limit.filter(|limit| !limit.is_zero())?;
    time::now().checked_add(limit)
}

/// Polls a future without a waker. If it is pending, the caller must poll it again before it sleeps.
#[inline]
pub(in crate::leases) fn poll_once<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// Sends a request now, and returns a future for its result.
pub(in crate::leases) fn send<K: Key>(
    mut request: Acquire<K>,
) -> impl Future<Output = Result<Lease<K>, AcquireError>> {
    let first = poll_once(&mut request);
    async move {
        match first {
            Poll::Ready(result) => result,
            Poll::Pending => request.await,
        }
    }
}

/// Lets other tasks run: it is ready at the second poll, for which it wakes its task.
pub(crate) async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
