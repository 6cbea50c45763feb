//! A lease by value.

use crate::id::{HolderId, TableId, Token};
use crate::table::store::handle::GrantId;
use crate::table::store::hash::Hash;

/// A lease as a plain value. It is `Copy` and borrows nothing, so it can be sent through a queue or stored in a struct.
///
/// Dropping a grant does not release its lease. Call [`LeaseTable::release`], convert it with
/// [`LeaseGuard::from_grant`], or let it expire. To renew it, call [`LeaseTable::renew`]. A grant may outlive its table.
///
/// One grant can make any number of valid guards. They share one token, so they do not exclude each other, and dropping
/// any of them ends the lease.
///
/// [`LeaseTable::release`]: crate::table::LeaseTable::release
/// [`LeaseTable::renew`]: crate::table::LeaseTable::renew
/// [`LeaseGuard::from_grant`]: crate::table::LeaseGuard::from_grant
///
/// # Example
///
/// ```
/// use leasehold::table::{Grant, HolderId, LeaseGuard, LeaseTable};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let (send, receive) = std::sync::mpsc::channel::<Grant>();
///
/// let lease = table.try_acquire(&7, HolderId::mint(), Duration::from_secs(10))?;
/// send.send(lease.into_grant())?;
///
/// let grant = receive.recv()?;
/// table.renew(grant, Duration::from_secs(20))?;
/// let lease = LeaseGuard::from_grant(&table, grant)?;
/// assert_eq!(lease.key(), Some(7));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Grant {
    table: TableId,
    hash: u64,
    token: Token,
    holder: HolderId,
}

impl Grant {
    pub(crate) fn new(table: TableId, id: GrantId) -> Self {
        let GrantId { hash, token, holder } = id;
        Self { table, hash: hash.bits(), token, holder }
    }

    pub(crate) fn id(self) -> GrantId {
        GrantId { hash: Hash::from_bits(self.hash), token: self.token, holder: self.holder }
    }

    /// Returns the id of the table that granted the lease.
    #[must_use]
    pub fn table(self) -> TableId {
        self.table
    }

    /// Returns the fencing token of the lease.
    #[must_use]
    pub fn token(self) -> Token {
        self.token
    }

    /// Returns the holder of the lease.
    #[must_use]
    pub fn holder(self) -> HolderId {
        self.holder
    }
}

impl core::fmt::Debug for Grant {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Grant")
            .field("table", &self.table)
            .field("token", &self.token)
            .field("holder", &self.holder)
            .finish_non_exhaustive()
    }
}
