//! Why an item was not pushed, or not finished.

use std::error::Error;
use std::fmt;

use leasehold::{Lost, Token};

use crate::driver::call::CallError;
use crate::error::reason;

/// Why an item was not pushed.
#[derive(Debug)]
#[non_exhaustive]
pub enum PushError {
    /// The queue has an item with this key, which is not finished yet.
    Exists,
    /// There was no answer, so the item may have been pushed. Push it again: if it [exists](Self::Exists) then, it was. If a
    /// worker has finished it by then, it is done a second time.
    Unanswered,
    /// The database refuses the item.
    Database(tokio_postgres::Error),
}

impl fmt::Display for PushError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exists => f.write_str(
                "an item with this key is not finished yet: push it later, or under another key",
            ),
            Self::Unanswered => f.write_str(
                "PostgreSQL has not answered: push the item again. If it exists then, this has pushed it",
            ),
            Self::Database(error) => write!(f, "PostgreSQL refuses the item: {}", reason(error)),
        }
    }
}

impl Error for PushError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Database(error) => Some(error),
            _ => None,
        }
    }
}

impl From<CallError> for PushError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unanswered => Self::Unanswered,
            CallError::Database(error) => Self::Database(error),
        }
    }
}

/// Why the queue could not be read or changed.
#[derive(Debug)]
#[non_exhaustive]
pub enum QueueError {
    /// There was no answer. A change may have been made all the same.
    Unanswered,
    /// The database refuses the statement.
    Database(tokio_postgres::Error),
}

impl fmt::Display for QueueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => f.write_str("PostgreSQL has not answered: try it again"),
            Self::Database(error) => write!(f, "PostgreSQL refuses: {}", reason(error)),
        }
    }
}

impl Error for QueueError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Database(error) => Some(error),
            Self::Unanswered => None,
        }
    }
}

impl From<CallError> for QueueError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unanswered => Self::Unanswered,
            CallError::Database(error) => Self::Database(error),
        }
    }
}

/// Why a claim was not ended as its worker wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EndError {
    /// The worker had lost the claim. Drop the result, as another worker does the same work.
    Lost(Lost),
    /// The claim was over for the database. Drop the result, as another worker does the same work.
    Over {
        /// The token of the claim.
        token: Token,
    },
    /// The database could not be reached for so long that the claim may have ended before or after the work. If the result
    /// must be written exactly once, use [`finish_in`](super::Claim::finish_in).
    Unknown {
        /// The token of the claim.
        token: Token,
    },
    /// The database refuses to end the claim: its tables are gone, or may not be changed. The text says why.
    Failed(String),
}

impl fmt::Display for EndError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(lost) => lost.fmt(f),
            Self::Over { token } => {
                write!(f, "the claim with token {token} is over: drop the result")
            }
            Self::Unknown { token } => write!(
                f,
                "PostgreSQL could not be reached, and it is not known whether the claim with token {token} was ended in \
                 time"
            ),
            Self::Failed(reason) => write!(f, "PostgreSQL refuses to end the claim: {reason}"),
        }
    }
}

impl Error for EndError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Lost(lost) => Some(lost),
            _ => None,
        }
    }
}
