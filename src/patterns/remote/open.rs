//! Opening a pattern on a grantor: the key prefix of its name, and what can go wrong.

use core::error::Error;
use core::fmt;

use crate::holder::{Connection, Leases, ListError, Unreachable};
use crate::sync::std_arc::Arc;

/// The maximum length of a pattern's name, in bytes.
const MAX_NAME_LEN: usize = 256;

/// Returns the connection behind `leases`, if its grantor can list.
#[cfg_attr(not(debug_assertions), inline)] // As `Connection::of`.
pub(crate) fn connect(leases: &Leases) -> Result<Connection, OpenError> {
    let connection = Connection::of(leases).ok_or(OpenError::InProcess)?;
    if connection.lists() { Ok(connection) } else { Err(OpenError::Unsupported) }
}

/// Returns the prefix of all keys of a pattern. Slashes are escaped, so that no prefix starts with another one.
///
/// Processes of different versions meet on these keys: the format must not change.
pub(crate) fn prefix(kind: &str, name: &str) -> Result<String, OpenError> {
    if !(1..=MAX_NAME_LEN).contains(&name.len()) || name.contains(char::is_control) {
        return Err(OpenError::InvalidName);
    }
    Ok(format!("{kind}/{}/", name.replace('%', "%25").replace('/', "%2F")))
}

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

impl From<Unreachable> for OpenError {
    fn from(_: Unreachable) -> Self {
        Self::Unreachable
    }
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
            Self::Unreachable => Unreachable.fmt(f),
            Self::ShardCount { ours, theirs, member } => write!(
                f,
                "this process has {ours} shards, but {member} has {theirs}; stop all members before changing the count"
            ),
        }
    }
}

impl Error for OpenError {}
