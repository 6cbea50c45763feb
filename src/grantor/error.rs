//! The errors of calls that need more of a grantor than leases.

use core::error::Error;
use core::fmt;

use crate::error::UNREACHABLE;
use crate::sync::std_arc::Arc;

/// The maximum length of a pattern's name, in bytes.
pub(crate) const MAX_NAME_LEN: usize = 256;

/// The error of [`Leases::list`](crate::Leases::list).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ListError {
    /// The grantor does not support [listing](crate::grantor#values-and-listing).
    Unsupported,
    /// The grantor did not respond. It is safe to try again.
    Unreachable,
}

impl fmt::Display for ListError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsupported => {
                f.write_str("the grantor cannot list leases; upgrade it or migrate its schema")
            }
            Self::Unreachable => f.write_str(UNREACHABLE),
        }
    }
}

impl Error for ListError {}

/// Why an election, a registry, shards or a read lease could not be opened across processes.
///
/// # Example
///
/// ```
/// use leasehold::{Leases, OpenError, leadership::Election};
///
/// let opened = Election::<()>::on(&Leases::new(), "indexer").wait();
/// assert_eq!(opened.unwrap_err(), OpenError::InProcess);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpenError {
    /// The leases have no grantor. Within one process, use the pattern's `new` and clone it.
    InProcess,
    /// The grantor does not support [values and listing](crate::grantor#values-and-listing).
    Unsupported,
    /// The name is empty, is longer than 256 bytes, or contains a control character.
    InvalidName,
    /// The grantor did not respond. It is safe to try again.
    Unreachable,
    /// Another process uses the same shards with a different count. Only [`Shards::on`](crate::shards::Shards::on)
    /// returns this.
    #[non_exhaustive]
    ShardCount {
        /// The count that this process asked for.
        ours: u64,
        /// The count that the other process uses.
        theirs: u64,
        /// The name of a member of that process.
        member: Arc<str>,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InProcess => {
                f.write_str("`on` needs leases from a grantor; within one process, use `new`")
            }
            Self::Unsupported => ListError::Unsupported.fmt(f),
            Self::InvalidName => {
                write!(f, "the name must have 1 to {MAX_NAME_LEN} bytes and no control characters")
            }
            Self::Unreachable => f.write_str(UNREACHABLE),
            Self::ShardCount { ours, theirs, member } => write!(
                f,
                "this process has {ours} shards, but {member} has {theirs}; stop all members before changing the count"
            ),
        }
    }
}

impl Error for OpenError {}
