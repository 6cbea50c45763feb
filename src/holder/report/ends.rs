//! The ends of leases, one after the other.
//!
//! Each reader has an outbox, to which the thread that ends a lease adds the end. A reader learns that there are no
//! more ends when the leases were closed and the last end has been sent. So the [`Readers`] count the ends that are
//! *pending*, and close the outboxes when that count reaches zero:
//!
//! - one as long as the leases are not closed;
//! - one for each end that is being sent, counted before the lease ends;
//! - one for each request and lease that closing finds. The thread that ends it subtracts it, after the end was sent.

use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use core::{iter, mem};
use std::collections::VecDeque;

use futures_core::Stream;
use slab::Slab;

use crate::events::receive::{self, RecvTimeoutError};
use crate::holder::error::Cause;
use crate::holder::flags::Flags;
use crate::holder::role::Mode;
use crate::id::Token;
use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;

/// An event for a lease that has ended. Received from [`Ends`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct End<K = String> {
    /// The resource.
    pub key: K,
    /// The name of the holder.
    pub holder: Arc<str>,
    /// The token of the lease that ended. The resource may have been granted again since.
    pub token: Token,
    /// Why it ended.
    pub cause: Cause,
    /// Whether it is a plain lease, a permit, or a shared or exclusive lease.
    #[cfg_attr(feature = "serde", serde(default))]
    pub mode: Mode,
}

/// The ends that one reader has not received yet.
struct Outbox<K> {
    ends: VecDeque<End<K>>,
    /// The most ends that are kept, and how many were discarded because of that.
    capacity: usize,
    missed: u64,
    /// Of the reader, while it waits.
    waker: Option<Waker>,
}

impl<K> Outbox<K> {
    /// Adds an end. Returns the reader's waker and the end that was discarded, for when the lock is free.
    #[inline]
    fn push(&mut self, end: End<K>) -> (Option<WakeNow>, Option<End<K>>) {
        self.ends.push_back(end);
        let discarded = if self.ends.len() > self.capacity { self.ends.pop_front() } else { None };
        self.missed += u64::from(discarded.is_some());
        (self.waker.take().map(|waker| WakeNow(Some(waker))), discarded)
    }
}

/// Wakes a reader when it is dropped, also if the drop of a key has panicked before.
struct WakeNow(Option<Waker>);

impl Drop for WakeNow {
    fn drop(&mut self) {
        wake_all(self.0.take());
    }
}

/// The outboxes of all readers.
struct Outboxes<K> {
    list: Slab<Outbox<K>>,
    /// There are no more ends, for later readers either.
    is_over: bool,
}

/// What every end writes, on a cache line that new requests do not read.
#[repr(align(64))]
struct Shared<K> {
    /// The number of pending ends: see the head of this file.
    pending: AtomicU64,
    outboxes: Lock<Outboxes<K>>,
}

/// The readers of the ends of leases, and the count of ends that may still be sent to them.
pub(in crate::holder) struct Readers<K> {
    shared: Arc<Shared<K>>,
}

/// One that is counted as pending, until this is dropped. The drop of the last one closes the outboxes.
pub(in crate::holder) struct PendingEnd<'a, K>(&'a Readers<K>);

impl<K> Readers<K> {
    pub(in crate::holder) fn new() -> Self {
        let outboxes = Lock::new(Outboxes { list: Slab::new(), is_over: false });
        let shared = Arc::new(Shared { pending: AtomicU64::new(1), outboxes });
        Self { shared }
    }

    /// Adds a reader. The caller then marks each request and lease that there is. Later ones are marked because
    /// of the flag.
    pub(in crate::holder) fn add(&self, capacity: usize, flags: &Flags) -> Ends<K> {
        let mut outboxes = self.shared.outboxes.lock();
        let index = outboxes.list.insert(Outbox {
            ends: VecDeque::new(),
            capacity,
            missed: 0,
            waker: None,
        });
        flags.set_read(true);
        Ends { shared: self.shared.clone(), index }
    }

    /// Counts one more end as pending.
    pub(in crate::holder) fn add_pending(&self) -> PendingEnd<'_, K> {
        // Relaxed: the caller ends or marks a lease after this. If closing finds that lease over, it subtracts its own
        // one after this addition.
        self.shared.pending.fetch_add(1, Ordering::Relaxed);
        PendingEnd(self)
    }

    /// Returns one that was counted before, and [kept](PendingEnd::keep). Its drop subtracts it.
    pub(in crate::holder) fn take_pending(&self) -> PendingEnd<'_, K> {
        PendingEnd(self)
    }

    /// Closes the outboxes of all readers after the last end.
    #[cold]
    fn close(&self) {
        let mut outboxes = self.shared.outboxes.lock();
        outboxes.is_over = true;
        let mut wakers = Vec::new();
        for (_, outbox) in &mut outboxes.list {
            wakers.extend(outbox.waker.take());
        }
        drop(outboxes);
        wake_all(wakers);
    }
}

impl<K> PendingEnd<'_, K> {
    /// Leaves the end counted as pending.
    pub(in crate::holder) fn keep(self) {
        mem::forget(self);
    }
}

impl<K: Clone> PendingEnd<'_, K> {
    /// Adds the end to the outbox of each reader. If there is none, clears their flag.
    pub(in crate::holder) fn send(&self, end: End<K>, flags: &Flags) {
        // Declared before the lock is taken, as keys are cloned and dropped without it.
        let (mut end, mut copies) = (Some(end), Vec::new());
        let mut outboxes = self.0.shared.outboxes.lock();
        while outboxes.list.len() > copies.len() + 1 {
            let readers = outboxes.list.len();
            drop(outboxes);
            copies.resize_with(readers - 1, || end.clone().expect("it was not sent yet"));
            outboxes = self.0.shared.outboxes.lock();
        }
        if outboxes.list.is_empty() {
            flags.set_read(false);
        }
        let mut readers = outboxes.list.iter_mut();
        let _first = readers.next().and_then(|(_, outbox)| Some(outbox.push(end.take()?)));
        let _others = (!copies.is_empty()).then(|| {
            let mut others = Vec::new();
            for (_, outbox) in readers {
                others.push(outbox.push(copies.pop().expect("each other reader has a copy")));
            }
            others
        });
        drop(outboxes);
    }
}

impl<K> Drop for PendingEnd<'_, K> {
    fn drop(&mut self) {
        // AcqRel: the thread that subtracts the last one finds all ends in the outboxes.
        if self.0.shared.pending.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.close();
        }
    }
}

impl<K> Drop for Readers<K> {
    fn drop(&mut self) {
        self.close();
    }
}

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
    /// The position of this receiver's outbox in `shared`.
    index: usize,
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
        receive::recv(self.recv_async())
    }

    /// Blocks the thread until the next event, or until `timeout` has elapsed on the system clock.
    ///
    /// # Errors
    ///
    /// - [`RecvTimeoutError::Timeout`] if no lease ended in that time.
    /// - [`RecvTimeoutError::Closed`] if the stream is closed and empty.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Leases, RecvTimeoutError};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let nothing = leases.ends().recv_timeout(Duration::from_millis(1));
    /// assert_eq!(nothing, Err(RecvTimeoutError::Timeout));
    /// ```
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<End<K>, RecvTimeoutError> {
        receive::recv_timeout(self.recv_async(), timeout)
    }

    /// Waits for the next event, on any executor. Returns `None` once the stream is closed and empty.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe: dropping the future loses no event.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// let leases = Leases::new();
    /// let mut ends = leases.ends();
    /// drop(leases.holder("ann", Duration::from_secs(5)).acquire("report").await?);
    /// assert_eq!(ends.recv_async().await.unwrap().cause, Cause::Released);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn recv_async(&mut self) -> Option<End<K>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns the next buffered event, without waiting.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let mut ends = leases.ends();
    /// drop(leases.holder("ann", Duration::from_secs(5)).acquire("report").wait()?);
    /// let end = ends.try_recv().unwrap();
    /// assert_eq!((end.key.as_str(), end.cause), ("report", Cause::Released));
    /// assert!(ends.try_recv().is_none());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn try_recv(&mut self) -> Option<End<K>> {
        self.shared.outboxes.lock().list[self.index].ends.pop_front()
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
        self.shared.outboxes.lock().list[self.index].missed
    }
}

impl<K> Stream for Ends<K> {
    type Item = End<K>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<End<K>>> {
        // The user's code: cloned and dropped while the lock is free.
        let mut waker = Some(cx.waker().clone());
        let mut outboxes = self.shared.outboxes.lock();
        let end = outboxes.list[self.index].ends.pop_front();
        if end.is_some() || outboxes.is_over {
            return Poll::Ready(end);
        }
        mem::swap(&mut outboxes.list[self.index].waker, &mut waker);
        Poll::Pending
    }
}

impl<K> Drop for Ends<K> {
    fn drop(&mut self) {
        // A statement of its own: keys and wakers are user code, and are dropped when the lock is free.
        let outbox = self.shared.outboxes.lock().list.remove(self.index);
        drop(outbox);
    }
}

impl<K> fmt::Debug for Ends<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unread = self.shared.outboxes.lock().list[self.index].ends.len();
        f.debug_struct("Ends").field("unread", &unread).finish()
    }
}
