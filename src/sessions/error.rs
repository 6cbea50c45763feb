//! The errors of sessions. Those of inserts carry the value, and are `Debug` even if it is not.

use core::error::Error;
use core::fmt;
use core::time::Duration;

/// The reason why a call found no session to act on. The call has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionError {
    /// The key has no session.
    NotFound,
    /// The session has expired, and no other has started or been reserved for the key since.
    ///
    /// This becomes `NotFound` after a day. Once the table has held about 1,500 keys, it does so
    /// within six minutes, or as soon as new keys need the room.
    Expired,
    /// The key has a session with another token.
    NotOwner {
        /// The time until that session expires.
        remaining: Duration,
    },
}

/// The error of [`Sessions::try_insert`](super::Sessions::try_insert), which gives the value back, and of
/// [`upsert`](super::Sessions::upsert).
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TryInsertError<V> {
    /// The key has a session, or is reserved for another insert. Do not retry without yielding: that insert may be a
    /// task that needs your thread.
    Held {
        /// The value that was not inserted.
        value: V,
        /// The time until the current session or reservation expires.
        remaining: Duration,
    },
    /// There are [`max_capacity`](super::SessionsBuilder::max_capacity) sessions.
    Full {
        /// The value that was not inserted.
        value: V,
    },
    /// Too many keys have the same hash.
    Crowded {
        /// The value that was not inserted.
        value: V,
    },
}

impl<V> TryInsertError<V> {
    /// Returns the time until the key's current session expires, or `None` if there was no room.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        if let Self::Held { remaining, .. } = self { Some(*remaining) } else { None }
    }

    /// Returns the value that was not inserted.
    pub fn into_value(self) -> V {
        let (Self::Held { value, .. } | Self::Full { value } | Self::Crowded { value }) = self;
        value
    }
}

/// The error of [`Sessions::insert`](super::Sessions::insert). It gives the value back.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum InsertError<V> {
    /// The key did not become free within the [`timeout`](super::Insert::timeout).
    TimedOut {
        /// The value that was not inserted.
        value: V,
    },
    /// There are [`max_capacity`](super::SessionsBuilder::max_capacity) sessions.
    Full {
        /// The value that was not inserted.
        value: V,
    },
    /// Too many keys have the same hash.
    Crowded {
        /// The value that was not inserted.
        value: V,
    },
    /// The insert would have to wait, but the system did not start the thread that hands expired keys over.
    NoSweeper {
        /// The value that was not inserted.
        value: V,
    },
}

impl<V> InsertError<V> {
    /// Returns the value that was not inserted.
    pub fn into_value(self) -> V {
        let (Self::TimedOut { value }
        | Self::Full { value }
        | Self::Crowded { value }
        | Self::NoSweeper { value }) = self;
        value
    }
}

const FULL: &str = "there is no room for another session: retry later, or raise `max_capacity`";
const CROWDED: &str = "too many keys have the same hash: check the `Hash` of the key type";

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound => f.write_str("the key has no session: start a new one"),
            Self::Expired => f.write_str("the session has expired: start a new one"),
            Self::NotOwner { remaining } => {
                write!(f, "the key's session has another token, and {}", Expires(*remaining))
            }
        }
    }
}

impl<V> fmt::Display for TryInsertError<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held { remaining, .. } => {
                write!(
                    f,
                    "the key has a session or is reserved for another insert, and that {}",
                    Expires(*remaining)
                )
            }
            Self::Full { .. } => f.write_str(FULL),
            Self::Crowded { .. } => f.write_str(CROWDED),
        }
    }
}

impl<V> fmt::Display for InsertError<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimedOut { .. } => "timed out waiting for the key's session to end",
            Self::Full { .. } => FULL,
            Self::Crowded { .. } => CROWDED,
            Self::NoSweeper { .. } => "the sweeper thread could not be started: free some threads",
        })
    }
}

struct Expires(Duration);

impl fmt::Display for Expires {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Duration::MAX => f.write_str("never expires"),
            remaining => write!(f, "expires in {remaining:.1?}"),
        }
    }
}

impl<V> fmt::Debug for TryInsertError<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held { remaining, .. } => write!(f, "Held {{ remaining: {remaining:?}, .. }}"),
            Self::Full { .. } => f.write_str("Full { .. }"),
            Self::Crowded { .. } => f.write_str("Crowded { .. }"),
        }
    }
}

impl<V> fmt::Debug for InsertError<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimedOut { .. } => "TimedOut { .. }",
            Self::Full { .. } => "Full { .. }",
            Self::Crowded { .. } => "Crowded { .. }",
            Self::NoSweeper { .. } => "NoSweeper { .. }",
        })
    }
}

impl Error for SessionError {}
impl<V> Error for TryInsertError<V> {}
impl<V> Error for InsertError<V> {}
