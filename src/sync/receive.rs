//! The blocking calls of every receiver, built on its `recv_async`.

use core::error::Error;
use core::fmt;
use core::pin::pin;
use core::time::Duration;

use crate::sync::block_on::{block_on, block_until};
use crate::sync::time;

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
