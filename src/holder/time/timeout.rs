//! The timeout of a request that consists of several others.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use super::base::Timebase;
use super::sleep::Sleep;
use crate::holder::error::AcquireError;
use crate::sync::convoy::block_for_lease;
use crate::sync::std_arc::Arc;
use crate::sync::time;

type Request<T> = Pin<Box<dyn Future<Output = Result<T, AcquireError>> + Send>>;

/// Runs a request and drops it at its time limit. A limit of zero sets no timer: such a request does not queue, and
/// ends with the backend's response.
pub(in crate::holder) struct Timeout<T> {
    time: Arc<dyn Timebase>,
    request: Option<Request<T>>,
    sleep: Option<Sleep>,
}

impl<T> Timeout<T> {
    pub(in crate::holder) fn new(
        time: Arc<dyn Timebase>,
        request: impl Future<Output = Result<T, AcquireError>> + Send + 'static,
    ) -> Self {
        Self { time, request: Some(Box::pin(request)), sleep: None }
    }

    /// Blocks the thread. Uses the system clock, because the table's may stand still or jump.
    pub(in crate::holder) fn wait(&mut self, limit: Option<Duration>) -> Result<T, AcquireError> {
        let mut request = self.request.take().expect("a request was polled after it was ready");
        let until = limit.filter(|it| !it.is_zero()).and_then(|it| time::now().checked_add(it));
        block_for_lease(request.as_mut(), until).unwrap_or(Err(AcquireError::TimedOut))
    }

    /// Polls the request. Uses the table's clock.
    pub(in crate::holder) fn poll(
        &mut self,
        limit: Option<Duration>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, AcquireError>> {
        let request = self.request.as_mut().expect("a request was polled after it was ready");
        let result = match (request.as_mut().poll(cx), limit) {
            (Poll::Ready(result), _) => result,
            (Poll::Pending, None | Some(Duration::ZERO)) => return Poll::Pending,
            (Poll::Pending, Some(limit)) => {
                let sleep = self.sleep.get_or_insert_with(|| Sleep::new(self.time.clone(), limit));
                ready!(Pin::new(sleep).poll(cx));
                Err(AcquireError::TimedOut)
            }
        };
        // Releases what the request holds, even if the caller keeps the future.
        (self.request, self.sleep) = (None, None);
        Poll::Ready(result)
    }
}
