//! Why an item was not pushed, or not finished.

use std::error::Error;
use std::fmt;

use leasehold::{Lost, Token};

use crate::error::reason;
#[cfg(feature = "sqlx")]
use crate::error::server_reason;

/// Returns whether an error with this SQLSTATE can quote an item: a data exception, or the row that violates a constraint.
fn may_quote_item(code: &str) -> bool {
    code.starts_with("22") || code.starts_with("23")
}

/// Returns the driver's error as a source, unless a report of the whole chain could then show an item.
fn as_source(error: &tokio_postgres::Error) -> Option<&(dyn Error + 'static)> {
    let may_quote = error.code().is_some_and(|code| may_quote_item(code.code()));
    (!may_quote).then_some(error as _)
}

/// Returns a text to show instead of an error of sqlx, if that can quote an item.
#[cfg(feature = "sqlx")]
fn redacted(error: &sqlx::Error) -> Option<String> {
    let error = error.as_database_error()?;
    let code = error.code().filter(|code| may_quote_item(code))?;
    Some(server_reason(&code, error.message()))
}

/// Why a call has no rows.
pub(crate) enum CallError {
    /// The statement was not executed: there was no connection, or a row stayed locked.
    Unsent,
    /// The statement may have been executed.
    Unanswered,
    Database(tokio_postgres::Error),
}

/// Why an item was not pushed.
///
/// `Display`, `Debug` and `source` never show the item. The driver's error inside a variant has the server's full report.
#[non_exhaustive]
pub enum PushError {
    /// The queue has an item with this key, which is not finished yet.
    Exists,
    /// A [dead letter](super::Claims::buried) has this key, so nothing runs for it.
    Buried,
    /// There was no answer, so the item may have been pushed. Push it again: if it [exists](Self::Exists) then, it was. If a
    /// worker has finished it by then, it is done a second time.
    Unanswered,
    /// The database rejected the item.
    Database(tokio_postgres::Error),
    /// The key, the item or the delay is beyond the [limits](crate::claims#limits), or the item cannot be serialized and
    /// read back unchanged. The text says which. Nothing was sent.
    Invalid(String),
    /// The statement failed in an sqlx transaction.
    #[cfg(feature = "sqlx")]
    Sqlx(sqlx::Error),
}

impl fmt::Debug for PushError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exists => f.write_str("Exists"),
            Self::Buried => f.write_str("Buried"),
            Self::Unanswered => f.write_str("Unanswered"),
            Self::Database(error) => f.debug_tuple("Database").field(&reason(error)).finish(),
            Self::Invalid(reason) => f.debug_tuple("Invalid").field(reason).finish(),
            #[cfg(feature = "sqlx")]
            Self::Sqlx(error) => match redacted(error) {
                Some(reason) => f.debug_tuple("Sqlx").field(&reason).finish(),
                None => f.debug_tuple("Sqlx").field(error).finish(),
            },
        }
    }
}

impl fmt::Display for PushError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exists => f.write_str(
                "an unfinished item has this key: use another key, or `PushOptions::rerun` to replace the item",
            ),
            Self::Buried => f.write_str(
                "a dead letter has this key: `unbury` or `remove` it, or replace it with `PushOptions::rerun`",
            ),
            Self::Unanswered => f.write_str(
                "no response from PostgreSQL; the push may have succeeded, so a retry may return `Exists`",
            ),
            Self::Database(error) => write!(f, "PostgreSQL rejected the item: {}", reason(error)),
            Self::Invalid(reason) => f.write_str(reason),
            #[cfg(feature = "sqlx")]
            Self::Sqlx(error) => {
                write!(f, "the push failed: {}", redacted(error).unwrap_or_else(|| error.to_string()))
            }
        }
    }
}

impl Error for PushError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Database(error) => as_source(error),
            #[cfg(feature = "sqlx")]
            Self::Sqlx(error) if redacted(error).is_none() => Some(error),
            _ => None,
        }
    }
}

impl From<CallError> for PushError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unsent | CallError::Unanswered => Self::Unanswered,
            CallError::Database(error) => Self::Database(error),
        }
    }
}

/// Why the queue could not be read or changed.
#[non_exhaustive]
pub enum QueueError {
    /// There was no answer. A change may have been made all the same.
    Unanswered,
    /// The database refuses the statement.
    Database(tokio_postgres::Error),
}

impl fmt::Debug for QueueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => f.write_str("Unanswered"),
            Self::Database(error) => f.debug_tuple("Database").field(&reason(error)).finish(),
        }
    }
}

impl fmt::Display for QueueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unanswered => {
                f.write_str("no response from PostgreSQL; a change may have been applied")
            }
            Self::Database(error) => {
                write!(f, "PostgreSQL rejected the statement: {}", reason(error))
            }
        }
    }
}

impl Error for QueueError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Database(error) => as_source(error),
            Self::Unanswered => None,
        }
    }
}

impl From<CallError> for QueueError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unsent | CallError::Unanswered => Self::Unanswered,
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
            Self::Failed(reason) => write!(f, "PostgreSQL rejected the end of the claim: {reason}"),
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
