//! Why a closure has no result.

use core::error::Error;
use core::fmt;
use std::io;

use crate::sync::std_arc::Arc;

/// Why a closure that was submitted to a [`Pool`](super::Pool) has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PoolError {
    /// The closure neither returned nor renewed its lease within the term. It may still be running.
    Hung,
    /// The closure panicked with this message.
    Panicked(Arc<str>),
    /// The caller's [timeout](super::Run::timeout) passed. The closure may be running, but will not be started.
    TimedOut,
    /// The pool or the key is at its [capacity](super::Builder::max_capacity). The closure was not started.
    Full,
    /// No thread is left for the closure, which was not started. Either [too many threads](super::Builder::max_hung_threads)
    /// are hung, or [too many with its key](super::Builder::max_key_hung_threads), or all are and the system cannot
    /// start a replacement. The pool recovers when that changes.
    Exhausted,
    /// The pool was [shut down](super::Pool::shutdown), or was created before this process was
    /// [forked](crate::docs::limits#forks). The closure was not started.
    Closed,
    /// The closure was still running when the grace of a [shutdown](super::Pool::shutdown) ended. In a forked child:
    /// it was unfinished at the fork, and belongs to the parent.
    Interrupted,
    /// A thread of the pool waited for the result, which could deadlock. The closure may be running, but will not be
    /// started.
    Reentrant,
}

impl fmt::Display for PoolError {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hung => "the closure hung: if it is only slow, renew its lease or raise the pool's term",
            Self::Panicked(message) => return write!(f, "the closure panicked: {message}"),
            Self::TimedOut => "timed out waiting for the closure",
            Self::Full => "the pool is full: retry later, or raise `max_capacity` or `max_key_capacity`",
            Self::Exhausted => {
                "the pool's threads are hung, and `max_hung_threads`, `max_key_hung_threads` or the system allows no more"
            }
            Self::Closed => "the pool was shut down before the closure started",
            Self::Interrupted => "the closure was still running at the pool's shutdown deadline",
            Self::Reentrant => {
                "a closure cannot wait for its own pool: call the code directly, detach it, or use a second pool"
            }
        })
    }
}

impl Error for PoolError {}

impl From<PoolError> for io::Error {
    #[inline]
    fn from(error: PoolError) -> Self {
        use PoolError as E;
        let kind = match error {
            E::Hung | E::TimedOut => io::ErrorKind::TimedOut,
            E::Full | E::Exhausted => io::ErrorKind::ResourceBusy,
            E::Reentrant => io::ErrorKind::Deadlock,
            // Not `Interrupted`, which I/O loops retry.
            E::Panicked(_) | E::Closed | E::Interrupted => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
