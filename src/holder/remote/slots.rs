//! The keeper of the slots and gates of [permits](crate::holder::permits).
//!
//! The grantor sees ordinary leases under [derived keys](crate::holder::role::Role::stored_key). The local table cannot mirror several leases on
//! one key, so these stay at [`Stage::Granted`](super::tenure::Stage), and are checked under the lock of the state.

use core::hash::BuildHasher;
use core::time::Duration;

use super::driver::Remote;
use super::metrics::Metrics;
use super::state::Effects;
use crate::clock::Clock;
use crate::error::Lost;
use crate::holder::error::Cause;
use crate::holder::grant::{Grant, Keeper, NotRenewed, PermitGrant};
use crate::holder::time::base::Timebase;
use crate::store::handle::Valid;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

pub(super) struct RemoteSlots<K: Key, S, C>(pub(super) Arc<Remote<K, S, C>>);

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> RemoteSlots<K, S, C> {
    fn check_with_grace(&self, lease: &Grant, ahead: u64) -> Result<(Valid, Duration), Cause> {
        let &PermitGrant { id, token, .. } = lease.permit();
        self.0
            .check_unmirrored(id, token, ahead)
            .unwrap_or_else(|| Err(self.0.cause(id, Lost::Expired)))
    }
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Keeper for RemoteSlots<K, S, C> {
    fn valid_for(&self, lease: &Grant) -> u64 {
        self.check(lease, 0).map_or(0, |valid| valid.remaining)
    }

    fn renewable_for(&self, lease: &Grant) -> u64 {
        self.check(lease, 0).map_or(0, |valid| if valid.closing { 0 } else { valid.remaining })
    }

    fn excludes_for(&self, lease: &Grant) -> u64 {
        self.0.time_until_free(lease.permit().id)
    }

    fn check(&self, lease: &Grant, ahead: u64) -> Result<Valid, Cause> {
        self.check_with_grace(lease, ahead).map(|(valid, _)| valid)
    }

    fn began(&self, lease: &Grant) -> Option<u64> {
        self.0.state.lock().tenures.get(&lease.permit().id).map(|tenure| tenure.began)
    }

    fn renew(&self, lease: &Grant, term: u64, ahead: u64) -> Result<(), NotRenewed> {
        self.0.extend_term(lease.permit().id, term, Metrics::renewed);
        let (valid, grace) = self.check_with_grace(lease, ahead).map_err(NotRenewed::Lost)?;
        if valid.closing { Err(NotRenewed::Revoked(grace)) } else { Ok(()) }
    }

    fn revoke(&self, lease: &Grant, grace: Duration, _: u64) -> bool {
        let &PermitGrant { id, token, .. } = lease.permit();
        self.0.extend_term(id, self.0.local.ticks_at_most(grace), |_, _, _| {});
        self.0.revoke_own(id, token, grace);
        false
    }

    fn revokes_later(&self) -> bool {
        true
    }

    fn release(&self, lease: &Grant) {
        let &PermitGrant { id, token, .. } = lease.permit();
        self.0.update(|state, ctx| {
            let mut effects = Effects::new();
            if state.granted(id, token).is_some() {
                state.release(id, ctx, &mut effects);
            }
            effects
        });
    }
}
