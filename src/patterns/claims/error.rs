//! Why an item was not pushed, and why a worker was given none.

use core::error::Error;
use core::fmt;

use crate::sync::std_arc::Arc;

/// Why an item was not pushed. Has the item.
///
/// # Example
///
/// ```
/// use leasehold::claims::{Claims, PushError};
///
/// let jobs = Claims::new();
/// jobs.push("report", "first")?;
/// match jobs.push("report", "second") {
///     Err(PushError::Exists(item)) => assert_eq!(item, "second"),
///     other => panic!("{other:?}"),
/// }
/// # Ok::<(), PushError<&str>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PushError<T> {
    /// The queue has an item with this key, which is not finished yet.
    Exists(T),
    /// The queue was [closed](super::Claims::close) or [drained](super::Claims::drain).
    Closed(T),
}

impl<T> PushError<T> {
    /// Returns the item.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    ///
    /// let jobs = Claims::new();
    /// jobs.close();
    /// assert_eq!(jobs.push("report", 7).unwrap_err().into_inner(), 7);
    /// ```
    pub fn into_inner(self) -> T {
        match self {
            Self::Exists(item) | Self::Closed(item) => item,
        }
    }
}

impl<T> fmt::Debug for PushError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exists(_) => "Exists(..)",
            Self::Closed(_) => "Closed(..)",
        })
    }
}

impl<T> fmt::Display for PushError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exists(_) => {
                "an item with this key is not finished yet: push it later, or under another key"
            }
            Self::Closed(_) => "the queue was closed: it takes no more items",
        })
    }
}

impl<T> Error for PushError<T> {}

/// Why a worker was given no item.
///
/// # Example
///
/// ```
/// use leasehold::claims::{Claims, NextError};
/// use std::time::Duration;
///
/// let jobs = Claims::<u32, &str>::default();
/// let me = jobs.worker("worker 7", Duration::from_secs(30));
/// assert_eq!(me.next().timeout(Duration::ZERO).wait().unwrap_err(), NextError::TimedOut);
/// jobs.close();
/// assert_eq!(me.next().wait().unwrap_err(), NextError::Closed);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NextError {
    /// The [timeout](super::Next::timeout) passed before there was an item.
    TimedOut,
    /// The queue is closed and all its items are finished or buried, or it was [drained](super::Claims::drain).
    Closed,
    /// The worker was [ended](super::Worker::end).
    WorkerEnded,
    /// No item can be claimed: the worker's term is zero or too long, there is no room for another lease, or the system
    /// refused to start a thread. The text says which.
    Failed(Arc<str>),
}

impl fmt::Display for NextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("timed out waiting for an item"),
            Self::Closed => f.write_str("the queue is closed, and has no more items for workers"),
            Self::WorkerEnded => f.write_str("the worker was ended: create a new one"),
            Self::Failed(reason) => f.write_str(reason),
        }
    }
}

impl Error for NextError {}
