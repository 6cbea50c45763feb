//! A bounded queue of reports with one reader.
//!
//! A thread that ends a lease puts the report into the reader's *mailbox*, and then looks whether the reader waits. A
//! reader that finds the mailbox empty stores its waker there, and then looks for a report once more. So one of the two
//! finds the other, and no report is left while the reader sleeps.

use core::error::Error;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;
use core::{fmt, ptr};

use futures_core::Stream;

use crate::sync::UnsafeCell;
use crate::sync::atomic::{AtomicBool, AtomicPtr, Ordering, fence};
use crate::sync::panics::catch;
use crate::sync::queue::ArrayQueue;
use crate::sync::receive::{self, Budget, RecvTimeoutError};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::AtomicU64 as Count;
use crate::sync::wake::WakeOnDrop;
use crate::table::events::ended::EndEvent;

/// Why [`LeaseTable::subscribe`](crate::table::LeaseTable::subscribe) failed.
///
/// # Example
///
/// ```
/// use leasehold::table::{LeaseTable, SubscribeError};
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// assert_eq!(table.subscribe(0).unwrap_err(), SubscribeError::CapacityZero);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The capacity is 0, so no report could ever be received.
    CapacityZero,
    /// The thread that finds expired leases could not be started.
    SweeperThread {
        /// The kind of OS error.
        kind: std::io::ErrorKind,
    },
}

impl fmt::Display for SubscribeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CapacityZero => f.write_str("the capacity is 0: use at least 1"),
            Self::SweeperThread { kind } => write!(
                f,
                "the sweeper's thread could not be started ({kind}): free resources, or sweep by hand"
            ),
        }
    }
}

impl Error for SubscribeError {}

/// A bounded receiver with one event for each lease of a table that ends. Created by
/// [`LeaseTable::subscribe`](crate::table::LeaseTable::subscribe).
///
/// In a thread, call [`recv`](Self::recv). In a task, call [`recv_async`](Self::recv_async) or use it as a [`Stream`].
/// While the buffer is full, new events are dropped and [counted](Self::lost), so a slow receiver does not delay the
/// table. But the buffer is [not lock-free](crate::docs::guide#what-is-lock-free): a receiver that is preempted while it
/// takes an event from a full buffer can stall the calls that report an end.
///
/// The stream closes when the table is dropped, or is [closed](crate::table::LeaseTable::close) and its last lease has
/// ended. A subscription does not keep its table alive. Events for one resource arrive in token order, unless two
/// threads end leases on it at nearly the same time.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let table: LeaseTable<String> = LeaseTable::new();
/// let mut ends = table.subscribe(1_000)?;
/// let worker = std::thread::spawn(move || ends.recv().map(|ended| ended.key));
/// drop(table.try_acquire("job", HolderId::mint(), Duration::from_secs(5))?);
/// assert_eq!(worker.join().unwrap().unwrap(), "job");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a dropped subscription receives no reports"]
pub struct Subscription<K> {
    mailbox: Arc<Mailbox<K>>,
    table: Arc<Closed>,
    budget: Budget,
}

impl<K> Subscription<K> {
    pub(crate) fn new(mailbox: Arc<Mailbox<K>>, table: Arc<Closed>) -> Self {
        Self { mailbox, table, budget: Budget::timed() }
    }

    /// Blocks the thread until the next event. Returns `None` once the stream is closed and empty.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let mut ends = table.subscribe(10)?;
    /// drop(table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?);
    /// drop(table);
    /// while let Some(ended) = ends.recv() {
    ///     assert_eq!(ended.key, 1);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn recv(&mut self) -> Option<EndEvent<K>> {
        receive::recv(poll_fn(|cx| self.poll_recv(cx)))
    }

    /// Blocks the thread until the next event, or until `timeout` has elapsed on the system clock.
    ///
    /// # Errors
    ///
    /// - [`RecvTimeoutError::Timeout`] if no lease ended in that time.
    /// - [`RecvTimeoutError::Closed`] if the stream is closed and empty.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<EndEvent<K>, RecvTimeoutError> {
        receive::recv_timeout(poll_fn(|cx| self.poll_recv(cx)), timeout)
    }

    /// Waits for the next event, on any executor. Returns `None` once the stream is closed and empty.
    ///
    /// The thread that ends the next lease wakes the task.
    /// While it works off a backlog, it yields to the executor after 1 to 100 ms, and after at least 16 events. The receivers of
    /// a busy thread together get up to half of its time. A turn of over 1 ms has at most 2,048 items.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe: dropping the future loses no event.
    pub async fn recv_async(&mut self) -> Option<EndEvent<K>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns the next buffered event, without waiting for a lease to end.
    ///
    /// If another thread is in the middle of storing that event, this spins until it has finished.
    pub fn try_recv(&mut self) -> Option<EndEvent<K>> {
        self.mailbox.queue.pop()
    }

    /// Returns how many events were dropped because the buffer was full.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let mut ends = table.subscribe(1)?;
    /// for key in 0..3 {
    ///     drop(table.try_acquire(&key, HolderId::mint(), Duration::from_secs(5))?);
    /// }
    /// assert_eq!(ends.lost(), 2);
    /// assert_eq!(ends.recv().unwrap().key, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn lost(&self) -> u64 {
        // Relaxed: this number is only reported.
        self.mailbox.lost.load(Ordering::Relaxed)
    }

    fn poll_recv(&mut self, cx: &Context<'_>) -> Poll<Option<EndEvent<K>>> {
        if let Some(ended) = self.try_recv() {
            return Poll::Ready(Some(ended));
        }
        self.mailbox.wait(cx.waker().clone());
        // Looked at again, now that threads that end leases find the waker: see `Mailbox::wait`.
        let closed = self.table.is_closed();
        match self.try_recv() {
            Some(ended) => Poll::Ready(Some(ended)),
            None if closed => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

impl<K> Stream for Subscription<K> {
    type Item = EndEvent<K>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<EndEvent<K>>> {
        let this = self.get_mut();
        ready!(this.budget.spend(cx));
        let next = this.poll_recv(cx);
        this.budget.refill_unless_item(next)
    }
}

impl<K> fmt::Debug for Subscription<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("waiting", &self.mailbox.queue.len())
            .field("capacity", &self.mailbox.queue.capacity())
            .field("lost", &self.lost())
            .finish()
    }
}

/// A cell, so that models find a thread that reads a waker before it was written.
type WakerCell = UnsafeCell<Option<Waker>>;

/// The reports that a reader has yet to receive. The reader owns it, and other threads have a share while they post.
pub(crate) struct Mailbox<K> {
    queue: ArrayQueue<EndEvent<K>>,
    /// The number of reports that were lost.
    lost: Count,
    /// The waker of a reader that waits, in a box, or null. The thread that swaps it out owns it.
    waiting: AtomicPtr<WakerCell>,
}

impl<K> Mailbox<K> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            queue: ArrayQueue::new(capacity),
            lost: Count::new(0),
            waiting: AtomicPtr::new(ptr::null_mut()),
        }
    }

    /// Puts a report into the mailbox, or counts it as lost if that is full. Returns the reader's wake-up, if it waits.
    pub(crate) fn post(&self, ended: EndEvent<K>) -> Option<WakeOnDrop> {
        if self.queue.push(ended).is_err() {
            self.count_lost();
        }
        self.take_reader()
    }

    pub(crate) fn count_lost(&self) {
        // Relaxed: this number is only reported.
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the wake-up of the reader, if it waits. The caller has posted a report or closed the table before.
    pub(crate) fn take_reader(&self) -> Option<WakeOnDrop> {
        // SeqCst: pairs with the fence in `wait`. The report is stored before it, and the waker is looked at after.
        fence(Ordering::SeqCst);
        // Relaxed: the swap in `replace_waiting` decides.
        if self.waiting.load(Ordering::Relaxed).is_null() {
            return None;
        }
        self.replace_waiting(ptr::null_mut()).map(WakeOnDrop::new)
    }

    /// Stores the waker of the reader, which then looks for a report once more before it waits.
    fn wait(&self, waker: Waker) {
        let waker = Box::new(WakerCell::new(Some(waker)));
        drop(self.replace_waiting(Box::into_raw(waker)));
        // SeqCst: pairs with the fence in `take_reader`. The waker is stored before it, and the queue is looked at
        // after.
        fence(Ordering::SeqCst);
    }

    /// Replaces the waker of the reader by another one in a box, or by null. Returns the old one.
    fn replace_waiting(&self, next: *mut WakerCell) -> Option<Waker> {
        // AcqRel: a thread that takes the pointer, with Acquire, finds the waker that was in the box before the
        // Release.
        let waker = self.waiting.swap(next, Ordering::AcqRel);
        if waker.is_null() {
            return None;
        }
        // SAFETY: the pointer came from `Box::into_raw` in `wait`, and only the thread that swapped it out has it.
        let waker = unsafe { Box::from_raw(waker) };
        // SAFETY: no other thread has the cell.
        waker.with_mut(|waker| unsafe { (*waker).take() })
    }
}

impl<K> Drop for Mailbox<K> {
    /// Drops all reports that were not received, also if a key or the waker panics.
    fn drop(&mut self) {
        let _ = catch(|| drop(self.replace_waiting(ptr::null_mut())));
        while let Some(ended) = self.queue.pop() {
            let _ = catch(|| drop(ended));
        }
    }
}

/// Whether a table was dropped, or was closed and its last lease is over.
pub(crate) struct Closed(AtomicBool);

impl Closed {
    pub(crate) fn new() -> Self {
        Self(AtomicBool::new(false))
    }

    pub(crate) fn close(&self) {
        // Release: pairs with the load in `is_closed`, so that the reader then finds everything that was posted before.
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_closed(&self) -> bool {
        // Acquire: pairs with the store in `close`.
        self.0.load(Ordering::Acquire)
    }
}
