//! A remote lease as its holder and the connection share it.
#![cfg_attr(not(feature = "distributed"), allow(dead_code, reason = "a variant of `Grant`"))]

use crate::id::{HolderId, Token};
use crate::leases::common::deadline::{Deadline, Epoch, Until};
use crate::sync::std_arc::Arc;
use crate::table::store::handle::Valid;

/// A lease that a grantor has granted. The holder's tenure and the `RemoteTenure` have
/// a clone each. The methods take ticks of the clock, and no lock.
#[derive(Clone)]
pub(crate) struct RemoteGrant {
    pub(crate) token: Token,
    /// The request that it was granted to.
    pub(crate) id: HolderId,
    /// The slot of a permit or a shared lease.
    pub(crate) slot: u16,
    /// When this process learned of the grant. The deadline counts from this tick.
    pub(crate) began: u64,
    /// Decides whether the lease has ended. Any thread may mark it as expired, but it only moves under the lock of
    /// the connection's state.
    pub(crate) deadline: Arc<Deadline>,
}

impl RemoteGrant {
    pub(crate) fn new(token: Token, id: HolderId, slot: u16, now: u64, deadline: u64) -> Self {
        let deadline = Arc::new(Deadline::new(Until::at(Epoch(now).time(deadline))));
        Self { token, id, slot, began: now, deadline }
    }

    /// Converts a tick of the clock to the time of the deadline.
    pub(crate) fn time(&self, tick: u64) -> u64 {
        Epoch(self.began).time(tick)
    }

    /// Checks the lease as of `ahead` ticks after `now`. If it has expired by then, it stays expired.
    pub(crate) fn check(&self, now: u64, ahead: u64) -> Option<Valid> {
        let now = self.time(now);
        Some(self.deadline.check(now, ahead)?.left_at(now + ahead))
    }

    /// Moves the deadline of a lease that passes the [check](Self::check). Returns whether it did.
    pub(crate) fn move_to(&self, now: u64, ahead: u64, deadline: u64, is_revoked: bool) -> bool {
        let until = Until::at(self.time(deadline));
        let until = if is_revoked { until.closing() } else { until };
        self.deadline.replace(self.time(now), ahead, until)
    }
}
