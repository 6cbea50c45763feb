//! The keeper of the plain leases in the table.

use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
use crate::counters::stripes::Counter;
use crate::key::Key;
use crate::leases::common::error::Cause;
use crate::leases::state::grant::{Grant, Keeper, NotRenewed, cause_of};
use crate::sync::atomic::{Ordering, fence};
use crate::table::engine::state::Engine;
use crate::table::store::handle::{GrantId, Handle, Valid};

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Engine<K, S, C> {
    /// Revokes a lease, so that it ends after the grace.
    pub(super) fn revoke_with_grace(&self, id: GrantId, grace: Duration, ahead: u64) -> bool {
        let until = self.clock.now().saturating_add(self.rate.ticks_floor(grace));
        self.revoke_grant(id, until, ahead)
    }
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Keeper for Engine<K, S, C> {
    #[inline]
    fn peek(&self, lease: &Grant) -> Valid {
        self.check_fast(lease.handle()).unwrap_or(Valid { remaining: 0, closing: false })
    }

    fn excludes_for(&self, lease: &Grant) -> u64 {
        Engine::excludes_for(self, lease.handle().local_id())
    }

    fn check(&self, lease: &Grant, ahead: u64) -> Result<Valid, Cause> {
        let handle = lease.handle();
        self.check_ahead(handle.local_id(), Some(handle), ahead).map_err(cause_of)
    }

    fn renew(&self, lease: &Grant, term: u64, ahead: u64) -> Result<(), NotRenewed> {
        let handle = lease.handle();
        Ok(self.renew_ahead(handle.local_id(), term, Some(handle), ahead)?)
    }

    fn set_term(&self, lease: &Grant, term: u64, ahead: u64) -> bool {
        Engine::adjust_term(self, lease.handle(), term, ahead).is_ok()
    }

    fn count_renewal(&self, _: &Grant) {
        self.stripes.add(Counter::Renewal, 1);
    }

    fn is_wanted(&self, lease: &Grant) -> bool {
        // SeqCst: pairs with the fence in `Backend::ask`.
        fence(Ordering::SeqCst);
        self.has_waiters(lease.handle().local_id())
    }

    fn revoke(&self, lease: &Grant, grace: Duration, ahead: u64) -> bool {
        self.revoke_with_grace(lease.handle().local_id(), grace, ahead)
    }

    fn release(&self, lease: &Grant) {
        // An error means that the lease has ended already.
        let _ = self.release_as(lease.handle(), Handle::local_id);
    }
}
