//! A lease that was granted, and the interface through which its holder keeps it. Neither involves the key.
//!
//! A holder checks its leases *ahead* of time: a lease has expired for its holder some ticks before its deadline. What
//! the holder began in time may last for that long before the next holder is granted the key.
#![cfg_attr(
    not(all(feature = "jobs", feature = "patterns")),
    allow(dead_code, reason = "the job queue and the patterns use the rest")
)]

use core::task::{Poll, Waker};
use core::time::Duration;

use super::loss_alarm::AlarmNumber;
use super::remote_grant::RemoteGrant;
use crate::error::{Lost as TableLost, RenewError};
use crate::id::{HolderId, Token};
use crate::leases::common::deadline::Deadline;
use crate::leases::common::error::Cause;
use crate::leases::index::cell::Cell;
use crate::leases::index::lease::IndexedLease;
use crate::leases::index::lock::IndexedLock;
use crate::sync::atomic::AtomicU64;
use crate::table::store::handle::{Handle, Valid};
use crate::wait_queue::{Place, Ticket};

impl Place {
    /// Returns the place of a plain request that waits in the index. The ticket's spare bit tells it from one in the table.
    #[inline]
    pub(crate) fn in_index(cell: Cell, ticket: Ticket) -> Self {
        Self { queue: cell.expose(), ticket: Ticket(ticket.0 | Ticket::SPARE_BIT) }
    }

    /// Returns whether a plain request waits in the index, and not in the table.
    #[inline]
    pub(crate) fn is_in_index(self) -> bool {
        self.ticket.0 & Ticket::SPARE_BIT != 0
    }

    /// Returns the cell of a place in the index.
    #[inline(always)]
    pub(crate) fn cell(self) -> Cell {
        Cell::from_exposed(self.queue)
    }
}

/// What a backend returns for a request, and its [`Keeper`] gets back.
pub(crate) enum Grant {
    /// A lease in the table.
    Table(Handle),
    /// Nested, so that a `Grant` needs no tag and is as large as a handle.
    Apart(Apart),
}

/// A lease that was not granted by the table.
pub(crate) enum Apart {
    Indexed(IndexedLease),
    Unshared(UnsharedGrant),
    Permit(PermitGrant),
    Lock(IndexedLock),
    /// The only grant that needs to be dropped.
    Remote(RemoteGrant),
}

const _: () = assert!(
    cfg!(any(leasehold_loom, leasehold_shuttle)) || size_of::<Grant>() == size_of::<Handle>()
);

/// A lease that is in no table. As a struct, it has its token where the other grants have theirs.
pub(crate) struct UnsharedGrant {
    pub(crate) token: Token,
    pub(crate) deadline: Deadline,
    pub(crate) alarm: AlarmNumber,
}

/// The holder's side of a permit, or of a shared or exclusive lease.
pub(crate) struct PermitGrant {
    pub(crate) token: Token,
    pub(crate) id: HolderId,
    pub(crate) entry: PermitRef,
    /// A copy of the deadline, for checks that take no lock. 0: the keeper decides.
    pub(crate) deadline: AtomicU64,
}

/// Locates a grant's entry in the permit table, and names the permit's slot.
#[derive(Clone, Copy, Default)]
pub(crate) struct PermitRef {
    pub(crate) index: u32,
    pub(crate) shard: u16,
    pub(crate) slot: u16,
}

impl Grant {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn token(&self) -> Token {
        match self {
            Self::Table(handle) => handle.token(),
            Self::Apart(
                Apart::Indexed(IndexedLease { token, .. })
                | Apart::Unshared(UnsharedGrant { token, .. })
                | Apart::Permit(PermitGrant { token, .. })
                | Apart::Lock(IndexedLock { token, .. })
                | Apart::Remote(RemoteGrant { token, .. }),
            ) => *token,
        }
    }

    /// Returns the token under which the table knows the lease, if it has it. Users may see another one.
    pub(crate) fn token_in_table(&self) -> Option<Token> {
        if let Self::Table(handle) = self { Some(handle.local_id().token) } else { None }
    }

    #[inline(always)]
    pub(crate) fn indexed(&self) -> Option<&IndexedLease> {
        if let Self::Apart(Apart::Indexed(indexed)) = self { Some(indexed) } else { None }
    }

    #[inline(always)]
    pub(crate) fn lock(&self) -> Option<&IndexedLock> {
        if let Self::Apart(Apart::Lock(lock)) = self { Some(lock) } else { None }
    }

    #[inline(always)]
    pub(crate) fn handle(&self) -> &Handle {
        if let Self::Table(handle) = self { handle } else { wrong_keeper() }
    }

    #[inline(always)]
    pub(crate) fn permit(&self) -> &PermitGrant {
        if let Self::Apart(Apart::Permit(permit)) = self { permit } else { wrong_keeper() }
    }

    /// Returns the slot of a permit or a shared lease.
    #[inline(always)]
    pub(crate) fn slot(&self) -> u16 {
        self.as_remote().map_or_else(|| self.permit().entry.slot, |remote| remote.slot)
    }

    #[inline(always)]
    pub(crate) fn as_remote(&self) -> Option<&RemoteGrant> {
        if let Self::Apart(Apart::Remote(remote)) = self { Some(remote) } else { None }
    }

    #[inline(always)]
    pub(crate) fn remote(&self) -> &RemoteGrant {
        self.as_remote().unwrap_or_else(|| wrong_keeper())
    }

    #[inline(always)]
    pub(crate) fn unshared(&self) -> &Deadline {
        if let Self::Apart(Apart::Unshared(UnsharedGrant { deadline, .. })) = self {
            deadline
        } else {
            wrong_keeper()
        }
    }

    #[inline]
    pub(super) fn alarm(&self) -> &AlarmNumber {
        if let Self::Apart(Apart::Unshared(grant)) = self { &grant.alarm } else { wrong_keeper() }
    }
}

#[cold]
fn wrong_keeper() -> ! {
    panic!("a grant was passed to the keeper of another backend")
}

/// Why a lease was not renewed.
pub(crate) enum NotRenewed {
    /// It is being revoked, and stays valid for so long.
    Revoked(Duration),
    Lost(Cause),
}

impl From<RenewError> for NotRenewed {
    fn from(error: RenewError) -> Self {
        match error {
            RenewError::Closing { remaining } => Self::Revoked(remaining),
            RenewError::Lost(lost) => Self::Lost(cause_of(lost)),
            // Keepers pass ticks, which the table does not check.
            RenewError::TermZero | RenewError::TermTooLong { .. } => Self::Lost(Cause::Expired),
        }
    }
}

/// Returns why a lease has ended that the table reports as lost.
pub(crate) fn cause_of(lost: TableLost) -> Cause {
    match lost {
        // A tenure stores its own cause before it releases. So any other release was by key, and is a loss to its holder.
        TableLost::Revoked | TableLost::Released => Cause::Revoked,
        // Another holder was granted the key after the term, or the table has evicted it.
        TableLost::Expired | TableLost::GrantedAgain { .. } | TableLost::Gone => Cause::Expired,
    }
}

/// Keeps the leases that one backend has granted. A tenure keeps an indexed lease itself. Times are in ticks.
pub(crate) trait Keeper: Send + Sync {
    /// Returns what is left until the deadline. If that is 0, the lease may have ended or be revoked: only a check can tell.
    fn peek(&self, lease: &Grant) -> Valid;

    /// Returns for how long the lease of a claim keeps others from its key, valid or not.
    fn excludes_for(&self, lease: &Grant) -> u64;

    /// Checks a lease as of `ahead` ticks from now. If it has expired by then, it can never be renewed.
    fn check(&self, lease: &Grant, ahead: u64) -> Result<Valid, Cause>;

    /// Moves the deadline to `term` from now, if the lease is still valid `ahead` ticks from now.
    fn renew(&self, lease: &Grant, term: u64, ahead: u64) -> Result<(), NotRenewed>;

    /// Like [`renew`](Self::renew), but also shortens the lease, and counts nothing. Returns whether it did.
    fn set_term(&self, lease: &Grant, term: u64, ahead: u64) -> bool;

    /// Counts a renewal that [`set_term`](Self::set_term) has made.
    fn count_renewal(&self, _lease: &Grant) {}

    /// Returns whether requests are queued behind a lease. If not, the next one that queues tells its tenure. A keeper
    /// that cannot know returns `true`.
    fn is_wanted(&self, _lease: &Grant) -> bool {
        true
    }

    /// Makes the next request that queues tell the lease's tenure, even if others are queued. Most keepers always do that.
    fn listen(&self, _lease: &Grant) {}

    /// Asks the grantor to [pin](crate::grantor#pins) a remote lease.
    fn pin(&self, _lease: &Grant) {}

    /// Returns whether no successor can start while the lease is valid. If one can, the pin's arrival wakes the waker.
    fn poll_pinned(&self, _lease: &Grant, _waker: &Waker) -> Poll<()> {
        Poll::Ready(())
    }

    /// Stops renewals, and moves the deadline to `grace` from now. A second call can only shorten the lease. Returns
    /// `false` if the lease has ended, or is remote: then the grantor notifies its holder later.
    fn revoke(&self, lease: &Grant, grace: Duration, ahead: u64) -> bool;

    /// Ends a lease, unless it has ended.
    fn release(&self, lease: &Grant);
}
