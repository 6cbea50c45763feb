//! Why a request with limits got no guard.

use core::error::Error;
use core::fmt;
use std::io;

use crate::leases::AcquireError;

/// Why a [`LimitedRequest`](super::LimitedRequest) failed. The caller holds none of its keys, and has left the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockError {
    /// The [timeout](super::Request::timeout) passed.
    TimedOut,
    /// The key already has as many waiters as [`max_waiters`](super::Request::max_waiters) allows.
    QueueFull,
}

impl LockError {
    pub(super) fn of(error: AcquireError) -> Self {
        match error {
            AcquireError::TimedOut => Self::TimedOut,
            AcquireError::QueueFull => Self::QueueFull,
            other => cannot_lock(&other),
        }
    }
}

/// Panics for a request without limits. Nothing closes a lock's table, so it fails only if it has no room for a key.
#[cold]
pub(super) fn cannot_lock(error: &AcquireError) -> ! {
    panic!("cannot lock the key: {error}")
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("timed out waiting for the lock"),
            Self::QueueFull => AcquireError::QueueFull.fmt(f),
        }
    }
}

impl Error for LockError {}

/// Wraps the error, with the kind [`TimedOut`](io::ErrorKind::TimedOut) or [`ResourceBusy`](io::ErrorKind::ResourceBusy).
impl From<LockError> for io::Error {
    fn from(error: LockError) -> Self {
        let kind = match error {
            LockError::TimedOut => io::ErrorKind::TimedOut,
            LockError::QueueFull => io::ErrorKind::ResourceBusy,
        };
        Self::new(kind, error)
    }
}
