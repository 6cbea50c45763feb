//! The remote backend for the slots and gates of [permits](crate::holder::permits).
//!
//! The grantor sees ordinary leases under [derived keys](Role::stored_key). The local table cannot mirror several leases on
//! one key, so these stay at [`Stage::Granted`](super::tenure::Stage), and are checked under the lock of the state.

use core::hash::BuildHasher;
use core::task::Waker;
use core::time::Duration;
use std::io;

use super::driver::Remote;
use super::state::Effects;
use crate::clock::Clock;
use crate::error::{Lost, RenewError, TryAcquireError};
use crate::holder::backend::{
    AnyTable, BaseTable, QueuePlace, RemoteTable, Request, SlotTable, Turn,
};
use crate::holder::error::{AcquireError, Cause};
use crate::id::HolderId;
use crate::monitor::stats::Stats;
use crate::store::handle::{Handle, Valid};
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

pub(super) struct RemoteSlots<K: Key, S, C>(pub(super) Arc<Remote<K, S, C>>);

impl<K: Key, S, C> SlotTable<K> for RemoteSlots<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn table(&self) -> &(dyn AnyTable<K> + 'static) {
        self
    }
}

impl<K: Key, S, C> AnyTable<K> for RemoteSlots<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn base(&self) -> &dyn BaseTable<K> {
        self.0.base()
    }

    fn remote(&self) -> Option<&dyn RemoteTable<K>> {
        self.0.remote()
    }

    fn cause(&self, lease: &Handle<K>, lost: Lost) -> Cause {
        self.0.cause(lease, lost)
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.0.clone().start_sweeper()
    }

    fn try_acquire(&self, _: &K, _: HolderId, _: Duration) -> Result<Handle<K>, TryAcquireError> {
        unreachable!("a request with a role continues with `ask`")
    }

    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        self.0.ask(request, waker)
    }

    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        self.0.turn(place, waker)
    }

    fn leave(&self, place: QueuePlace) -> Option<Handle<K>> {
        self.0.leave(place)
    }

    fn valid_for(&self, lease: &Handle<K>) -> u64 {
        self.check(lease, 0).map_or(0, |valid| valid.remaining)
    }

    fn renewable_for(&self, lease: &Handle<K>) -> u64 {
        self.check(lease, 0).map_or(0, |valid| if valid.closing { 0 } else { valid.remaining })
    }

    fn excludes_for(&self, lease: &Handle<K>) -> u64 {
        self.0.excludes_for(lease)
    }

    fn check(&self, lease: &Handle<K>, ahead: u64) -> Result<Valid, Lost> {
        let mut state = self.0.state.lock();
        let now = self.0.local.clock.now();
        let tenure = state.granted(lease.holder(), lease.token()).filter(|it| !it.is_over(now));
        let tenure = tenure.ok_or(Lost::Expired)?;
        Ok(Valid { remaining: tenure.deadline() - now - ahead, closing: tenure.is_revoked })
    }

    fn began(&self, lease: &Handle<K>, granted_for: u64) -> Option<u64> {
        self.0.began(lease, granted_for)
    }

    fn renew(&self, lease: &Handle<K>, term: Duration, ahead: u64) -> Result<(), RenewError> {
        self.0.extend_term(lease, term, super::metrics::Metrics::renewed)?;
        let Valid { remaining, closing } = self.check(lease, ahead).map_err(RenewError::Lost)?;
        let remaining = self.0.local.rate.duration_floor(remaining);
        if closing { Err(RenewError::Closing { remaining }) } else { Ok(()) }
    }

    fn extend_for_grace(&self, lease: &Handle<K>, term: Duration, _: u64) {
        let _ = self.0.extend_term(lease, term, |_, _, _| {});
    }

    fn revoke_own(&self, lease: &Handle<K>, key: &K, grace: Duration) -> bool {
        let role = self.0.state.lock().granted(lease.holder(), lease.token()).map(|it| it.role);
        if let (Some(role), Some(host)) = (role, self.0.host()) {
            drop(host.revoke_as(key.clone(), role, Some(lease.token()), grace));
        }
        false
    }

    fn release(&self, lease: &Handle<K>) {
        self.0.update(|state, ctx| {
            let mut effects = Effects::new();
            if state.granted(lease.holder(), lease.token()).is_some() {
                state.release(lease.holder(), ctx, &mut effects);
            }
            effects
        });
    }

    /// The connection's own metrics include these leases.
    fn stats(&self) -> Stats {
        Stats::default()
    }

    fn close(&self) {
        self.0.close();
    }
}
