//! Opening a pattern on a grantor: its connection, and the key prefix of its name.

use crate::grantor::error::{MAX_NAME_LEN, OpenError};
use crate::leases::{Connection, Leases, Unreachable};

/// Returns the connection behind `leases`, if its grantor can list.
#[cfg_attr(not(debug_assertions), inline)] // As `Connection::of`.
pub(crate) fn connect(leases: &Leases) -> Result<Connection, OpenError> {
    let connection = Connection::of(leases).ok_or(OpenError::InProcess)?;
    if connection.lists() { Ok(connection) } else { Err(OpenError::Unsupported) }
}

/// Returns the prefix of all keys of a pattern. Slashes are escaped, so that no prefix starts with another one.
///
/// Processes of different versions meet on these keys: the format must not change.
/// `leases/remote/reserved.rs` lists each `kind`, to keep plain leases off its keys.
pub(crate) fn prefix(kind: &str, name: &str) -> Result<String, OpenError> {
    if !(1..=MAX_NAME_LEN).contains(&name.len()) || name.contains(char::is_control) {
        return Err(OpenError::InvalidName);
    }
    Ok(format!("{kind}/{}/", name.replace('%', "%25").replace('/', "%2F")))
}

impl From<Unreachable> for OpenError {
    fn from(_: Unreachable) -> Self {
        Self::Unreachable
    }
}
