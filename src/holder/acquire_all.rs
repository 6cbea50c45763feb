//! A request for several leases, all or none: it acquires them one by one, in an order that is the same for all
//! holders, and renews those that it has meanwhile.

use core::fmt;
use core::future::{Future, poll_fn};
use core::mem;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;

use super::acquire::Acquire;
use super::error::{AcquireError, Lost};
use super::lease::{Lease, renew_all_until};
use super::state::HolderState;
use super::time::sleep::Sleep;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::time;
use crate::sync::wakers::block_until;

type Granted<K> = Result<Vec<Lease<K>>, AcquireError>;
type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A request for several leases, all or none: await it in a task, or [wait](Self::wait) for it in a thread. Made by
/// [`Holder::acquire_all`](crate::Holder::acquire_all).
///
/// # Cancel safety
///
/// If it is dropped, it gives back what it was granted by then, and leaves the queue.
///
/// # Panics
///
/// If it is polled after it was ready.
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct AcquireAll<K: Key = String> {
    holder: Arc<HolderState<K>>,
    granted: Boxed<Granted<K>>,
    limit: Option<Duration>,
    sleep: Option<Sleep<K>>,
}

impl<K: Key + Ord> AcquireAll<K> {
    pub(super) fn new(holder: Arc<HolderState<K>>, keys: Vec<K>) -> Self {
        let granted = Box::pin(acquire_all(holder.clone(), keys));
        Self { holder, granted, limit: None, sleep: None }
    }
}

impl<K: Key> AcquireAll<K> {
    /// Sets the longest time to wait for all of them, from the first poll on. Default: no limit.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{AcquireError, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let (ann, bob) = (leases.holder("ann", Duration::from_secs(5)), leases.holder("bob", Duration::from_secs(5)));
    /// let _to = ann.acquire("to").wait()?;
    /// let late = bob.acquire_all(["from", "to"]).timeout(Duration::from_millis(5)).wait();
    /// assert_eq!(late.unwrap_err(), AcquireError::TimedOut);
    /// assert!(ann.acquire("from").if_free().wait().is_ok()); // It was given back.
    /// # Ok::<(), AcquireError>(())
    /// ```
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Parks the thread until all leases are granted. Do not call this in an async task: it blocks the runtime's
    /// thread. Await the request there.
    ///
    /// # Errors
    ///
    /// [`AcquireError`]: the timeout has passed, the holder was ended, the leases were closed, or one of the requests
    /// can never be granted. Then none of the leases is held.
    pub fn wait(mut self) -> Granted<K> {
        // By the system's clock alone: the table's may stand still, or jump.
        let until = self.limit.take().and_then(|limit| time::now().checked_add(limit));
        block_until(pin!(&mut self), until).unwrap_or(Err(AcquireError::TimedOut))
    }
}

/// Acquires the resources one by one, in an order that is the same for all.
async fn acquire_all<K: Key + Ord>(holder: Arc<HolderState<K>>, keys: Vec<K>) -> Granted<K> {
    let mut order = keys.clone();
    order.sort_unstable();
    order.dedup();
    loop {
        let Ok(granted) = acquire_each(&holder, &order).await else {
            // A lease was lost while the others were waited for: begin again, with the next poll. Otherwise one poll
            // might never return, if the terms are very short.
            yield_once().await;
            continue;
        };
        let mut granted = granted?;
        // In the order of the caller, which may name a resource twice.
        let place = |key: &K| keys.iter().position(|other| other == key);
        granted.sort_by_key(|lease| place(lease.key()));
        return Ok(granted);
    }
}

/// Lets other tasks run: it is ready at the second poll, for which it wakes its task.
async fn yield_once() {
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

/// Acquires the resources in this order, and keeps those that it has meanwhile. `Err`: one was lost.
async fn acquire_each<K: Key>(
    holder: &Arc<HolderState<K>>,
    keys: &[K],
) -> Result<Granted<K>, Lost> {
    let mut leases = Vec::with_capacity(keys.len());
    for key in keys {
        let request = Acquire::new(holder.clone(), key.clone(), false);
        match renew_all_until(&mut leases, request).await? {
            Ok(lease) => leases.push(lease),
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(leases))
}

impl<K: Key> Future for AcquireAll<K> {
    type Output = Granted<K>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        let this = self.get_mut();
        if let Poll::Ready(granted) = this.granted.as_mut().poll(cx) {
            return Poll::Ready(granted);
        }
        if let Some(limit) = this.limit {
            let table = &this.holder.leases.table;
            let sleep = this.sleep.get_or_insert_with(|| Sleep::new(table.clone(), limit));
            if pin!(sleep).poll(cx).is_ready() {
                // Gives back what it has.
                this.granted =
                    Box::pin(async { panic!("a request was polled after it was ready") });
                return Poll::Ready(Err(AcquireError::TimedOut));
            }
        }
        Poll::Pending
    }
}

impl<K: Key> fmt::Debug for AcquireAll<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AcquireAll").field("holder", &self.holder.name).finish_non_exhaustive()
    }
}
