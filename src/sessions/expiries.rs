//! The receiver of expired sessions.

use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use futures_core::Stream;

use super::clock::SessionClock;
use super::outbox::{Expired, Outbox};
use super::shared::Table;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::sync::receive::{self, Budget, RecvTimeoutError};
use crate::sync::std_arc::{Arc, Weak};
use crate::table::engine::sessions::room::Room;
use crate::table::engine::state::Engine;

/// Receives the sessions that expire, with their values. Created by [`Sessions::expired`](super::Sessions::expired).
///
/// The queue is unbounded, so a slow receiver loses nothing and delays nothing. Several receivers share it, and each
/// session goes to one of them. Dropping the last receiver drops what is queued. To detect a stuck receiver, export
/// [`len`](Self::len) as a metric.
///
/// While thousands of expiries are queued, busy inserters yield their CPU to a fast receiver, but not to a slow or stuck one.
///
/// It is also a [`Stream`]. The stream ends once the last clone of the `Sessions` is dropped and the queue is empty.
#[must_use = "without a receiver, expired values are dropped"]
pub struct Expiries<K, V> {
    outbox: Arc<Outbox<K, V>>,
    /// The parts of the table, which a receiver does not keep alive.
    engine: Weak<Engine<K, DefaultHashBuilder, SessionClock>>,
    room: Arc<Room>,
    /// The place of this receiver's waker in the outbox.
    waker: Option<usize>,
    budget: Budget,
}

impl<K: Key, V> Expiries<K, V> {
    pub(super) fn new(outbox: Arc<Outbox<K, V>>, table: &Table<K>) -> Self {
        outbox.add_receiver();
        Self {
            outbox,
            engine: Arc::downgrade(&table.engine),
            room: table.room.clone(),
            waker: None,
            budget: Budget::timed(),
        }
    }

    fn table(&self) -> Option<Table<K>> {
        Some(Table { engine: self.engine.upgrade()?, room: self.room.clone() })
    }

    /// Waits for the next expiry, on any executor. Returns `None` at the end of the stream.
    ///
    /// While it works off a backlog, it yields to the executor after 1 to 100 ms, and after at least 16 expiries. The receivers of
    /// a busy thread together get up to half of its time. A turn of over 1 ms has at most 2,048 items.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no session.
    pub async fn recv_async(&mut self) -> Option<Expired<K, V>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Blocks the thread until the next expiry. Returns `None` at the end of the stream.
    pub fn recv(&mut self) -> Option<Expired<K, V>> {
        // Only a call that has to wait allocates a waker.
        self.outbox.receive().or_else(|| receive::recv(poll_fn(|cx| self.poll_recv(cx))))
    }

    /// Blocks the thread until the next expiry, for at most `timeout` on the system's clock.
    ///
    /// # Errors
    ///
    /// [`RecvTimeoutError`]: nothing expired in time, or the stream has ended.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Expired<K, V>, RecvTimeoutError> {
        match self.outbox.receive() {
            Some(next) => Ok(next),
            None => receive::recv_timeout(poll_fn(|cx| self.poll_recv(cx)), timeout),
        }
    }

    /// Returns the next session that has expired by now, or `None` if there is none.
    ///
    /// It sweeps if nothing is queued, or waits briefly for a sweep that is under way. So a test can advance its clock and
    /// call this straight away.
    pub fn try_recv(&self) -> Option<Expired<K, V>> {
        loop {
            if let next @ Some(_) = self.outbox.receive() {
                return next;
            }
            let has_next = || {
                // The lock waits for an insert that has ended sessions, and is about to queue them.
                let _mail = self.outbox.mail.lock();
                self.outbox.has_next()
            };
            if let Some(table) = self.table() {
                table.catch_up(&has_next);
            }
            // If another receiver takes what is queued now, the sweep may have stopped too early.
            if !has_next() {
                return None;
            }
        }
    }

    /// Returns an iterator that calls [`try_recv`](Self::try_recv) until that returns `None`.
    pub fn try_iter(&self) -> impl Iterator<Item = Expired<K, V>> {
        core::iter::from_fn(|| self.try_recv())
    }

    /// Returns an iterator that blocks for each expiry, until the stream ends.
    pub fn iter(&mut self) -> impl Iterator<Item = Expired<K, V>> {
        core::iter::from_fn(|| self.recv())
    }

    /// Returns the number of expiries in the queue that all receivers share.
    ///
    /// Unlike [`try_recv`](Self::try_recv), it does not sweep, so a session counts only once its expiry has been found. It can
    /// also count a session that expired during an `upsert` that left no value, which no receiver gets.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Sessions;
    /// use leasehold::clock::ManualClock;
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let sessions = Sessions::builder().clock(clock.clone()).sweep_by_hand().build();
    /// let expired = sessions.expired();
    /// sessions.try_insert(7_u64, "cart", Duration::from_secs(30)).unwrap();
    /// assert!(expired.is_empty());
    ///
    /// clock.advance(Duration::from_secs(31));
    /// sessions.sweep();
    /// assert_eq!(expired.len(), 1);
    /// ```
    #[must_use]
    pub fn len(&self) -> usize {
        self.outbox.published.len()
    }

    /// Returns whether no expiry is queued. Like [`len`](Self::len), it does not sweep.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.outbox.has_next()
    }

    fn poll_recv(&mut self, cx: &Context<'_>) -> Poll<Option<Expired<K, V>>> {
        loop {
            if let next @ Some(_) = self.outbox.receive() {
                return Poll::Ready(next);
            }
            if let Some(table) = self.table() {
                // The system may have refused the sweeper to the last insert, or it stayed behind in a fork.
                if !table.engine.time.sweeper.is_started() {
                    let _ = table.engine.ensure_sweeper();
                }
                // The sweeper cannot tell when a simulated clock jumps.
                if table.sweep_some().is_ok_and(|swept| swept.more) {
                    cx.waker().wake_by_ref();
                }
            }
            // A waker is user code, so it is cloned before the lock is taken, and the old one is dropped after.
            let waker = cx.waker().clone();
            let mut mail = self.outbox.mail.lock();
            if self.outbox.has_next() {
                continue;
            }
            if mail.is_closed {
                return Poll::Ready(None);
            }
            let replaced = mail.wakers.keep(&mut self.waker, waker);
            drop(mail);
            drop(replaced);
            return Poll::Pending;
        }
    }
}

impl<K: Key, V> Stream for Expiries<K, V> {
    type Item = Expired<K, V>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Expired<K, V>>> {
        let this = self.get_mut();
        ready!(this.budget.spend(cx));
        let next = this.poll_recv(cx);
        this.budget.refill_unless_item(next)
    }
}

impl<K, V> Drop for Expiries<K, V> {
    fn drop(&mut self) {
        self.outbox.remove_receiver(&mut self.waker);
    }
}

impl<K, V> fmt::Debug for Expiries<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Expiries").finish_non_exhaustive()
    }
}
