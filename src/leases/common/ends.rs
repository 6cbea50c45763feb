//! The ends of leases, one after the other.

use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use core::{fmt, iter};

use futures_core::Stream;

use super::end_event::End;
use super::flags::Flags;
use super::outboxes::{Readers, Shared};
use crate::key::Key;
use crate::sync::receive::{self, Budget, RecvTimeoutError};
use crate::sync::std_arc::Arc;

/// A receiver with one event for each lease that ends. Created by [`Leases::ends`](crate::Leases::ends).
///
/// In a thread, call [`recv`](Self::recv) or [`iter`](Self::iter). In a task, call [`recv_async`](Self::recv_async) or
/// use it as a [`Stream`]. Events are buffered until received, unless the receiver is
/// [bounded](crate::Leases::ends_bounded).
///
/// The stream closes after the last lease has ended, once the leases are [closed](crate::Leases::close) or the `Leases`
/// and all their holders are dropped. A [`Watch`](crate::Watch), an [`Ended`](crate::Ended) or a
/// [leaked](core::mem::forget) lease keeps its holder alive, so prefer to close explicitly.
pub struct Ends<K = String> {
    shared: Arc<Shared<K>>,
    /// The index of this reader's outboxes.
    index: usize,
    budget: Budget,
}

impl<K: Key> Ends<K> {
    pub(in crate::leases) fn new(readers: &Readers<K>, capacity: usize, flags: &Flags) -> Self {
        let (shared, index) = readers.add(capacity, flags);
        Self { shared, index, budget: Budget::timed() }
    }
}

impl<K> Ends<K> {
    /// Blocks the thread until the next event. Returns `None` once the stream is closed and empty.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let mut ends = leases.ends();
    /// let me = leases.holder("ann", Duration::from_secs(5));
    /// let lease = me.acquire("report").wait()?;
    /// leases.close();
    /// me.end();
    /// assert_eq!(ends.recv().unwrap().cause, Cause::HolderEnded);
    /// assert_eq!(ends.recv(), None);
    /// # drop(lease);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn recv(&mut self) -> Option<End<K>> {
        receive::recv(poll_fn(|cx| self.poll_recv(cx)))
    }

    /// Blocks the thread until the next event, or until `timeout` has elapsed on the system clock.
    ///
    /// # Errors
    ///
    /// - [`RecvTimeoutError::Timeout`] if no lease ended in that time.
    /// - [`RecvTimeoutError::Closed`] if the stream is closed and empty.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<End<K>, RecvTimeoutError> {
        receive::recv_timeout(poll_fn(|cx| self.poll_recv(cx)), timeout)
    }

    /// Waits for the next event, on any executor. Returns `None` once the stream is closed and empty.
    ///
    /// While it works off a backlog, it yields to the executor after 1 to 100 ms, and after at least 16 events. The receivers of
    /// a busy thread together get up to half of its time. A turn of over 1 ms has at most 2,048 items.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe: dropping the future loses no event.
    pub async fn recv_async(&mut self) -> Option<End<K>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns the next buffered event, without waiting.
    pub fn try_recv(&mut self) -> Option<End<K>> {
        if let Poll::Ready(end) = self.shared.receive(self.index, None) { end } else { None }
    }

    /// Returns a blocking iterator over the events, which ends when the stream does.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::<u64>::default();
    /// let mut ends = leases.ends();
    /// let held = leases.holder("ann", Duration::from_secs(5)).acquire_all([1, 2]).wait()?;
    /// leases.close();
    /// drop(held);
    /// assert_eq!(ends.iter().count(), 2);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn iter(&mut self) -> impl Iterator<Item = End<K>> {
        iter::from_fn(|| self.recv())
    }

    /// Returns how many events a [bounded](crate::Leases::ends_bounded) receiver has discarded because it fell behind.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.shared.backlog(self.index).1
    }

    fn poll_recv(&self, cx: &Context<'_>) -> Poll<Option<End<K>>> {
        self.shared.receive(self.index, Some(cx.waker().clone()))
    }
}

impl<K> Stream for Ends<K> {
    type Item = End<K>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<End<K>>> {
        let this = self.get_mut();
        ready!(this.budget.spend(cx));
        let next = this.poll_recv(cx);
        this.budget.refill_unless_item(next)
    }
}

impl<K> Drop for Ends<K> {
    fn drop(&mut self) {
        self.shared.remove(self.index);
    }
}

impl<K> fmt::Debug for Ends<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unread = self.shared.backlog(self.index).0;
        f.debug_struct("Ends").field("unread", &unread).finish()
    }
}
