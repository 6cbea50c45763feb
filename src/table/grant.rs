//! A lease by value.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::error::Lost;
use crate::id::{HolderId, TableId, Token};
use crate::key::Key;
use crate::table::engine::state::Engine;
use crate::table::events::ended::EndCause;
use crate::table::store::handle::{GrantId, Handle, NewGrant};
use crate::table::store::hash::Hash;
use crate::table::store::slot_ref::{SlotPtr, SlotRef};
use crate::table::store::word::State;

/// A lease as a plain value. It is `Copy` and borrows nothing, so it can be sent through a queue or stored in a struct.
///
/// Dropping a grant does not release its lease. Call [`LeaseTable::release`], convert it with
/// [`LeaseGuard::from_grant`], or let it expire. A grant may outlive its table.
///
/// One grant can make any number of valid guards. They share one token, so they do not exclude each other, and dropping
/// any of them ends the lease.
///
/// [`LeaseTable::release`]: crate::table::LeaseTable::release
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

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    pub(crate) fn grant_of(&self, handle: &Handle) -> Grant {
        Grant::new(self.id, handle.id())
    }

    pub(crate) fn handle_of(&self, grant: Grant) -> Result<Handle, Lost> {
        if grant.table() != self.id {
            return Err(Lost::Gone);
        }
        let id = grant.id();
        let pinned = self.pin();
        loop {
            let now = self.clock.now();
            let ctx = self.ctx(now, &pinned);
            self.check_slow(id, None)?;
            let found = self.shard(id.hash).find_identity(id.hash, id.identity(), &ctx);
            let SlotRef { page, index, word, .. } = found.ok_or(Lost::Gone)?;
            // The lease may have ended since the check: a handle must not take up what came after it.
            let is_live = matches!(word.state(), State::Held | State::Closing);
            if is_live && word.stamp() == id.stamp() {
                // No later than the deadline, though the clock may have stepped back since (invariant P10).
                let won =
                    NewGrant { granted: word.unwaited(), time: page.time(now).min(word.tick()) };
                let known = (id.hash, id.identity());
                let is_reported = self.events.emits(EndCause::Released);
                return Ok(Handle::new(
                    SlotPtr::new(page, index),
                    known,
                    id.holder,
                    won,
                    is_reported,
                ));
            }
        }
    }
}
