//! Tenures of permits and of shared and exclusive leases. Their [`Role`] is in the upper half of the state.

use core::mem;

use super::holder::HolderState;
use super::lease_cell::LeaseCell;
use super::request::GiveUp;
use super::tenure::Tenure;
use super::tenure_state::{ASKING, PROVISIONAL, ROLE_SHIFT};
use crate::holder::role::{Mode, Role};
use crate::store::key::Key;
use crate::sync::atomic::Ordering;
use crate::sync::std_arc::Arc;

#[inline(always)]
fn asking(role: Role) -> u64 {
    ASKING | u64::from(role.bits()) << ROLE_SHIFT
}

impl<K: Key> Tenure<K> {
    /// Like [`start`](Self::start), for a holder's twin. `Err` is a request that has nothing yet, and was not admitted.
    #[inline(always)]
    pub(crate) fn start_as(twin: Arc<HolderState<K>>, key: K, role: Role) -> Result<Self, Self> {
        let (tenure, _) = Self::insert(twin, key, LeaseCell::new, asking(role));
        let holder = &*tenure.holder;
        if holder.is_ended() || holder.leases.readers.is_watched_or_closed() {
            return Err(tenure);
        }
        let (slots, term) = (holder.leases.slots(), holder.terms.granted_ticks);
        // The code of the key may panic.
        let on_panic = GiveUp(&tenure);
        // SAFETY: the state lets no other thread read the cell yet, and `hold` follows only if a lease was stored.
        let is_reported = unsafe {
            let is_granted =
                tenure.lease.write(|cell| slots.first_try(&tenure.key, role, term, cell));
            if is_granted { tenure.hold() } else { None }
        };
        if is_reported == Some(true) {
            tenure.report_grant();
        }
        mem::forget(on_panic);
        if is_reported.is_some() { Ok(tenure) } else { Err(tenure) }
    }

    /// Begins a request whose lease is not reported until it is [confirmed](Self::confirm).
    pub(crate) fn provisional(twin: Arc<HolderState<K>>, key: K, role: Role) -> Self {
        Self::insert(twin, key, LeaseCell::new, asking(role) | PROVISIONAL).0
    }

    pub(crate) fn confirm(&self) {
        // Relaxed: the mark only filters reports.
        self.state.fetch_and(!PROVISIONAL, Ordering::Relaxed);
        self.record_grant();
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
            Role::Permit(_) => Mode::Permit { slot: self.lease().seat().slot.into() },
            Role::Shared(_) => Mode::Shared,
            Role::Exclusive => Mode::Exclusive,
            Role::Plain | Role::PermitGate | Role::SharedGate => Mode::Plain,
        }
    }
}
