//! Runs a caller's closure if the caller becomes the leader.

use core::future::{Future, IntoFuture, poll_fn};
use core::mem;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};

use super::caller::{Caller, Late, News, Outcome};
use super::cycles::{filling, is_filling};
use crate::key::Key;
use crate::leases::{AcquireError, Cause, Ended, Lease, Listener, Phase};
use crate::sync::std_arc::Arc;
use crate::timers::Timer;

/// Returns the result of the flight that `join` joins. It also returns the lease if the caller leads already.
pub(super) async fn complete<'a, K: Key, T: Clone + Send + Sync + 'static>(
    join: impl FnOnce() -> Result<(Caller<'a, K, T>, Option<Lease<K>>), AcquireError>,
    fill: impl AsyncFnOnce(&mut Lease<K>) -> T,
) -> Result<T, AcquireError> {
    let (mut caller, lease) = join()?;
    let mut lease = match lease {
        Some(lease) => lease,
        None => match poll_fn(|cx| caller.poll_turn(cx.waker())).await? {
            Outcome::Lead(lease) => lease,
            Outcome::Done(result) => return Ok(Arc::unwrap_or_clone(result)),
        },
    };
    // The lease of the outer fill has expired. Without this check, fills would nest until the stack overflows.
    if is_filling(caller.node()) {
        return Err(AcquireError::Deadlock);
    }
    let filled = {
        let (mut fill, mut stop) = (pin!(fill(&mut lease)), None);
        let first = poll_fn(|cx| {
            if let Poll::Ready(value) = filling(caller.node(), || fill.as_mut().poll(cx)) {
                return Poll::Ready(Ok(value));
            }
            match caller.poll_news(cx.waker()) {
                News::Nothing => Poll::Pending,
                News::Done(result) => Poll::Ready(Err(Ok(result))),
                News::Closed => {
                    let stop = stop.get_or_insert_with(|| Box::new(Stop::new(&caller)));
                    stop.poll(&mut caller, cx).map(|()| Err(Err(AcquireError::Closed)))
                }
            }
        });
        first.await
    };
    match filled {
        Ok(value) => Ok(caller.finish(lease, value, Late::Keep)),
        Err(instead) => instead.map(Arc::unwrap_or_clone),
    }
}

/// Like [`complete`], for a future. An async closure that awaited it would store it three times.
pub(super) fn complete_in_place<'a, K: Key, T: Clone + Send + Sync + 'static>(
    join: impl FnOnce() -> Result<(Caller<'a, K, T>, Option<Lease<K>>), AcquireError>,
    fill: impl IntoFuture<Output = T>,
) -> impl Future<Output = Result<T, AcquireError>> {
    let mut slot = Slot::Unstarted(fill);
    async move {
        // SAFETY: a captured variable that is only borrowed stays in the block's future, which is pinned, until its drop.
        let fill = InPlace(unsafe { Pin::new_unchecked(&mut slot) });
        complete(join, async move |_| fill.await).await
    }
}

enum Slot<F: IntoFuture> {
    Unstarted(F),
    /// Only this is structurally pinned.
    Running(F::IntoFuture),
    Empty,
}

/// Runs the future of a slot, and drops it when it is dropped: a cancelled fill must be gone before its lease is.
struct InPlace<'a, F: IntoFuture>(Pin<&'a mut Slot<F>>);

impl<F: IntoFuture> Future for InPlace<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        // SAFETY: this moves only an unstarted fill.
        let slot = unsafe { self.0.as_mut().get_unchecked_mut() };
        if let Slot::Unstarted(_) = slot
            && let Slot::Unstarted(fill) = mem::replace(slot, Slot::Empty)
        {
            *slot = Slot::Running(fill.into_future());
        }
        let Slot::Running(fill) = slot else { unreachable!("it was polled after a panic") };
        // SAFETY: the slot is pinned, and a running fill leaves it only by being dropped.
        unsafe { Pin::new_unchecked(fill) }.poll(cx)
    }
}

impl<F: IntoFuture> Drop for InPlace<'_, F> {
    fn drop(&mut self) {
        self.0.set(Slot::Empty);
    }
}

/// Waits until a shutdown gives up on a fill. On closed leases no successor can end a hung fill, so a revocation does.
struct Stop<K: Key> {
    shutdown: Listener,
    /// For the grace of `revoke_all`, which also applies to fills whose leases have already expired.
    timer: Timer,
    ended: Option<Ended<K>>,
}

impl<K: Key> Stop<K> {
    fn new<T>(caller: &Caller<'_, K, T>) -> Self {
        Self { shutdown: caller.leases().shutdown(), timer: Timer::default(), ended: None }
    }

    fn poll<T: Send + Sync + 'static>(
        &mut self,
        caller: &mut Caller<'_, K, T>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        match self.shutdown.poll(cx.waker()) {
            Phase::Open => return Poll::Pending,
            Phase::Closed => {}
            Phase::Revoked { until } if caller.leases().now() >= until => return Poll::Ready(()),
            Phase::Revoked { until } => {
                self.timer.clear();
                self.timer.set(caller.leases().timebase(), until, || cx.waker().clone());
            }
        }
        let ended = self.ended.get_or_insert_with(|| caller.watch().ended());
        let is_revoked = Pin::new(ended).poll(cx) == Poll::Ready(Cause::Revoked);
        if is_revoked { Poll::Ready(()) } else { Poll::Pending }
    }
}
