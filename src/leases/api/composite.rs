//! A request that consists of several others.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use crate::leases::common::error::AcquireError;
use crate::sync::convoy::block_for_lease;
use crate::sync::std_arc::Arc;
use crate::timers::{Timebase, Timeout};

type BoxedRequest<T> = Pin<Box<dyn Future<Output = Result<T, AcquireError>> + Send>>;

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
        Self { request: Some(Box::pin(request)), timeout: Timeout::default() }
    }

    /// Blocks the thread until the request is ready.
    pub(in crate::leases) fn wait(&mut self, limit: Option<Duration>) -> Result<T, AcquireError> {
        let mut request = self.request.take().expect("a request was polled after it was ready");
        self.timeout.limit = limit.filter(|limit| !limit.is_zero());
        let until = self.timeout.take_deadline();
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
