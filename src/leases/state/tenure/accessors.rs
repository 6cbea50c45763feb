//! Reads a tenure: its state, its lease, and the notes of its slot.

use core::fmt;

use super::storage::{Extras, Notes};
use super::word::State;
use crate::id::HolderId;
use crate::key::Key;
use crate::leases::common::error::Cause;
use crate::leases::common::renewal_plan::RenewalPlan;
use crate::leases::common::role::{Mode, Role};
use crate::leases::index::key_hash::Counted;
use crate::leases::index::lease::IndexedLease;
use crate::leases::state::grant::Grant;
use crate::leases::state::holder::Tenure;
use crate::sync::IS_MODEL;

impl<K: Key> Tenure<K> {
    #[inline]
    pub(crate) fn state(&self) -> State {
        self.state.load()
    }

    /// Returns the lease. `None`: it was not granted yet.
    #[inline]
    pub(crate) fn granted(&self) -> Option<&Grant> {
        self.granted_in(self.state())
    }

    /// Returns the lease, if it was granted by a state that this tenure has had.
    #[inline]
    pub(super) fn granted_in(&self, state: State) -> Option<&Grant> {
        debug_assert!(IS_MODEL || !state.is_granted() || self.state().is_granted());
        // SAFETY: it was written before the state that says so.
        state.is_granted().then(|| unsafe { self.lease.get() })
    }

    /// Like [`granted_in`](Self::granted_in), for a lease that the index has granted.
    #[inline(always)]
    pub(in crate::leases) fn indexed_in(&self, state: State) -> Option<&IndexedLease> {
        debug_assert!(IS_MODEL || !state.is_indexed() || self.state().is_indexed());
        // SAFETY: the flag is published with such a lease.
        state.is_indexed().then(|| unsafe { self.lease.indexed() })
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
        self.granted_in(state).filter(|_| state.is_held())
    }

    /// Returns why the request or its lease has ended, if that is known.
    pub(crate) fn cause(&self) -> Option<Cause> {
        self.state().cause()
    }

    /// Returns whether the lease was granted in the index.
    pub(crate) fn is_indexed(&self) -> bool {
        self.state().is_indexed()
    }

    /// Returns where the index has counted the tenure, if it has.
    #[inline]
    pub(crate) fn counted(&self) -> Option<Counted> {
        self.state().counted()
    }

    /// Returns whether the request was neither granted nor ended.
    pub(crate) fn is_asking(&self) -> bool {
        self.state().is_asking()
    }

    /// Returns whether the tenure counts among the requests and leases of its holder.
    pub(in crate::leases) fn is_listed(&self) -> bool {
        self.state().is_listed()
    }

    /// Returns whether the lease is being revoked, or was.
    pub(crate) fn is_revoked(&self) -> bool {
        self.state().is_revoked()
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.state().is_provisional()
    }

    pub(crate) fn role(&self) -> Role {
        self.state().role()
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
        self.holder.roster.id(self.index())
    }

    /// Returns the generation of the slot, and makes sure that its next tenure has another one.
    pub(crate) fn serial(&self) -> u64 {
        self.use_notes().generation()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn notes(&self) -> &Notes {
        self.holder.roster.notes(self.index())
    }

    #[inline]
    pub(super) fn plan(&self) -> &RenewalPlan {
        self.holder.roster.plan(self.index())
    }

    /// Returns the notes for writing, so they are reset with the slot.
    pub(super) fn use_notes(&self) -> &Notes {
        if !self.state().has_notes() {
            self.state.set_has_notes();
        }
        self.notes()
    }

    /// Returns the extras, and creates them if there are none.
    #[inline]
    pub(super) fn extras(&self) -> &Extras {
        self.notes().extras.get_or_init(|| {
            self.state.set_has_notes();
            Extras::default()
        })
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
