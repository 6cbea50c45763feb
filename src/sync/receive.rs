//! What all receivers share: their blocking calls, and the budget that makes their async calls yield.

use core::error::Error;
use core::fmt;
use core::pin::pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::time::Instant;

use crate::sync::block_on::{block_on, block_until};
use crate::sync::{IS_REPLAYABLE, time};

/// Makes a task yield now and then while its receiver has a backlog, so that the thread's other tasks can renew their leases.
///
/// Between two polls of that task, each other task can add items. So a turn lasts for a [time](Self::SLICE): with a fixed
/// number of items, the receiver would fall behind for good, however quick it is.
///
/// Blocking calls bypass it: a timeout of zero polls only once.
pub(crate) struct Budget {
    /// The receives of the current batch.
    spent: u8,
    /// When the turn became a backlog. `None`: it ends after one batch.
    began: Option<Instant>,
    is_timed: bool,
}

impl Budget {
    /// The receives between two readings of the clock.
    const BATCH: u8 = 16;
    /// The receives before the first reading. A single item takes two, as the next one finds nothing.
    const UNTIMED: u8 = 2;
    /// The length of a turn. It is short because tokio checks its timers only every 61 polls.
    const SLICE: Duration = Duration::from_millis(1);

    /// Creates the budget of a receiver of events.
    pub(crate) fn timed() -> Self {
        // WebAssembly may have no `Instant`.
        Self { is_timed: !IS_REPLAYABLE && !cfg!(target_family = "wasm"), ..Self::counted() }
    }

    /// Creates a budget of one batch per turn, for a receiver whose backlog cannot grow.
    pub(crate) fn counted() -> Self {
        Self { spent: 0, began: None, is_timed: false }
    }

    /// Counts a receive, or returns `Pending` to yield. Call it before taking an item, so that cancelling loses none.
    #[inline]
    pub(crate) fn spend(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.spent == Self::BATCH {
            if self.began.is_none_or(|began| time::now() - began >= Self::SLICE) {
                self.refill();
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.spent = 0;
        }
        if self.spent == Self::UNTIMED && self.is_timed {
            self.began.get_or_insert_with(time::now);
        }
        self.spent += 1;
        Poll::Ready(())
    }

    /// Notes that the task leaves the thread to others.
    #[inline]
    pub(crate) fn refill(&mut self) {
        self.spent = 0;
        self.began = None;
    }

    /// Returns the result of a receiver's poll, and refills the budget unless that is an item.
    #[inline]
    pub(crate) fn refill_unless_item<T>(&mut self, next: Poll<Option<T>>) -> Poll<Option<T>> {
        if !matches!(next, Poll::Ready(Some(_))) {
            self.refill();
        }
        next
    }
}

/// Blocks until the next item arrives, or the stream ends.
pub(crate) fn recv<T>(next: impl Future<Output = Option<T>>) -> Option<T> {
    block_on(pin!(next))
}

/// Like [`recv`], for at most `timeout` on the system clock. One that is too long to represent never passes.
pub(crate) fn recv_timeout<T>(
    next: impl Future<Output = Option<T>>,
    timeout: Duration,
) -> Result<T, RecvTimeoutError> {
    let received = block_until(pin!(next), time::now().checked_add(timeout));
    received.ok_or(RecvTimeoutError::Timeout)?.ok_or(RecvTimeoutError::Closed)
}

/// The error of `recv_timeout` on [`Ends`](crate::Ends), a [`Subscription`](crate::table::Subscription), a stream of changes or a shard member.
///
/// # Example
///
/// ```
/// use leasehold::RecvTimeoutError;
/// use leasehold::table::LeaseTable;
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let mut ends = table.subscribe(10)?;
/// assert_eq!(ends.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Timeout));
/// drop(table);
/// assert_eq!(ends.recv_timeout(Duration::MAX), Err(RecvTimeoutError::Closed));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecvTimeoutError {
    /// Nothing arrived within the timeout.
    Timeout,
    /// The stream is closed and empty.
    Closed,
}

impl fmt::Display for RecvTimeoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Timeout => "timed out waiting for an event",
            Self::Closed => "the event stream is empty and closed",
        })
    }
}

impl Error for RecvTimeoutError {}
