//! What the state word of a tenure says about it.

use core::fmt;

use super::marks::{
    ASKING, GRANTED, HAS_CLEANUP, HELD, PHASE, PROVISIONAL, RENEWED_IN_BACKGROUND, REPORTS_END,
    REVOKED, ROLE_SHIFT, SETTLED, SHORT, UNLISTED, cause_in, spot_in,
};
use crate::holder::common::error::Cause;
use crate::holder::common::role::{Mode, Role};
use crate::holder::index::buckets::Counted;
use crate::holder::state::grant::Grant;
use crate::holder::state::holder::Tenure;
use crate::holder::state::roster::Pooled;
use crate::id::HolderId;
use crate::store::key::Key;
use crate::sync::atomic::Ordering;

impl<K: Key> Tenure<K> {
    /// Returns the phase and the marks.
    #[inline]
    pub(crate) fn state(&self) -> u64 {
        // Acquire: pairs with `end`. A thread that finds the cause finds what was done before the end.
        self.state.load(Ordering::Acquire)
    }

    /// Returns the lease. `None`: it was not granted yet.
    #[inline]
    pub(crate) fn granted(&self) -> Option<&Grant> {
        self.granted_in(self.state())
    }

    /// Returns the lease, if it was granted by a state that this tenure has had.
    #[inline]
    pub(super) fn granted_in(&self, state: u64) -> Option<&Grant> {
        // SAFETY: it was written before the state that says so.
        (state & GRANTED != 0).then(|| unsafe { self.lease.get() })
    }

    /// Returns the lease. The caller knows that it was granted.
    #[inline]
    pub(crate) fn lease(&self) -> &Grant {
        self.granted().expect("a lease is made of a grant")
    }

    /// Returns the lease, if it is held.
    #[inline]
    pub(crate) fn held(&self) -> Option<&Grant> {
        let state = self.state();
        self.granted_in(state).filter(|_| state & PHASE == HELD)
    }

    /// Returns the lease, if it is held, is not being revoked, and only its work renews it.
    #[inline]
    pub(crate) fn plainly_held(&self) -> Option<&Grant> {
        let state = self.state();
        self.granted_in(state).filter(|_| state & (PHASE | RENEWED_IN_BACKGROUND | REVOKED) == HELD)
    }

    /// Returns why the request or its lease is over, if it is known to be.
    pub(crate) fn cause(&self) -> Option<Cause> {
        cause_in(self.state())
    }

    /// Returns whether the lease was granted in the index of short leases.
    pub(crate) fn is_short(&self) -> bool {
        self.state() & SHORT != 0
    }

    /// Returns where the index has counted the tenure, if it has.
    #[inline]
    pub(crate) fn counted(&self) -> Option<Counted> {
        spot_in(self.state())
    }

    /// Returns whether the request was neither granted nor ended.
    pub(crate) fn is_asking(&self) -> bool {
        self.state() & PHASE == ASKING
    }

    /// Returns whether the tenure counts among the requests and leases of its holder.
    pub(in crate::holder) fn is_listed(&self) -> bool {
        self.state() & (UNLISTED | SETTLED) == 0
    }

    /// Returns whether the lease is being revoked, or was.
    pub(crate) fn is_revoked(&self) -> bool {
        self.state() & REVOKED != 0
    }

    /// Returns whether something waits for the end of the lease, or is sent it.
    #[inline]
    pub(crate) fn is_reported(&self) -> bool {
        self.state() & (HAS_CLEANUP | REPORTS_END) != 0
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.state() & PROVISIONAL != 0
    }

    pub(crate) fn role(&self) -> Role {
        Role::from_bits((self.state() >> ROLE_SHIFT) as u32)
    }

    /// Returns the kind of a granted lease.
    pub(crate) fn mode(&self) -> Mode {
        match self.role() {
            Role::Permit(_) => Mode::Permit { slot: self.lease().slot().into() },
            Role::Shared(_) => Mode::Shared,
            Role::Exclusive => Mode::Exclusive,
            Role::Plain | Role::PermitGate | Role::SharedGate => Mode::Plain,
        }
    }

    /// Returns the request's id in the table.
    #[inline]
    pub(crate) fn id(&self) -> HolderId {
        self.roster().id(self.index())
    }

    /// Writes a handle of the lease, with the name of its type.
    pub(crate) fn fmt_as(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("holder", &self.holder.name)
            .field("token", &self.granted().map(Grant::token))
            .field("ended", &self.cause())
            .finish_non_exhaustive()
    }
}
