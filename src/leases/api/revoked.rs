//! The replies to in-process revocations, which are ready when the lease has ended.

use core::future::{Future, poll_fn};
use core::pin::Pin;
use core::task::{Poll, ready};
use core::time::Duration;

use super::ended::key_free;
use crate::key::Key;
use crate::leases::common::error::RevokeError;
use crate::leases::common::reply::Reply;
use crate::leases::state::Tenure;
use crate::sync::std_arc::Arc;
use crate::timers::{Sleep, Timebase};

/// Waits for the end of a lease that a holder has.
pub(in crate::leases) fn end_of<K: Key>(tenure: Tenure<K>) -> Reply<Result<(), RevokeError>> {
    Reply::new(async {
        key_free(tenure).await;
        Ok(())
    })
}

/// Waits for the end of a lease that no holder of these leases has, for example because its request was not polled yet.
/// Nothing else may notice the end, so this polls the `remaining` time. A release by that `request` is noticed at once.
pub(in crate::leases) fn end_of_unheld<K: Key>(
    time: Arc<dyn Timebase>,
    remaining: impl Fn() -> Option<Duration> + Send + 'static,
    request: Option<Tenure<K>>,
) -> Reply<Result<(), RevokeError>> {
    // The reply to an earlier revocation may sleep by a longer grace.
    if let Some(request) = &request {
        request.wake_watchers();
    }
    let request = request.map(|request| Box::pin(key_free(request)) as _);
    poll_remaining(time, Box::new(remaining), request)
}

/// The part of [`end_of_unheld`] that is compiled once, and not for each key type and closure.
fn poll_remaining(
    time: Arc<dyn Timebase>,
    remaining: Box<dyn Fn() -> Option<Duration> + Send>,
    mut request: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
) -> Reply<Result<(), RevokeError>> {
    Reply::new(async move {
        let mut pause = None;
        poll_fn(move |cx| {
            loop {
                // Watch before reading the time, so that no later revocation is missed.
                request.take_if(|end| end.as_mut().poll(cx).is_ready());
                let Some(remaining) = remaining() else { return Poll::Ready(Ok(())) };
                let pause = pause.insert(Sleep::new(time.clone(), remaining / 8));
                ready!(Pin::new(pause).poll(cx));
            }
        })
        .await
    })
}
