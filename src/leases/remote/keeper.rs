//! Checks, renews and releases remote leases of every kind. None of this waits for the grantor.

use core::task::{Poll, Waker};
use core::time::Duration;

use super::call::RemoteCall;
use super::driver::Remote;
use super::publication::Publication;
use super::state::{RemoteState, Topic};
use crate::key::Key;
use crate::leases::common::error::Cause;
use crate::leases::state::grant::{Grant, Keeper, NotRenewed};
use crate::leases::state::remote_grant::RemoteGrant;
use crate::table::store::handle::Valid;

impl<K: Key> Keeper for Remote<K> {
    fn peek(&self, lease: &Grant) -> Valid {
        if self.state.is_inherited() {
            return Valid { remaining: 0, closing: false };
        }
        let lease = lease.remote();
        let now = lease.time(self.time.now());
        lease.deadline.load().left_at(now)
    }

    fn excludes_for(&self, _: &Grant) -> u64 {
        unreachable!("the lease of a claim is never remote")
    }

    fn check(&self, lease: &Grant, ahead: u64) -> Result<Valid, Cause> {
        if self.state.is_inherited() {
            return Err(Cause::Unreachable);
        }
        let lease = lease.remote();
        lease.check(self.time.now(), ahead).ok_or_else(|| {
            // Only the cause of the end needs the lock. The holder's tenure stores it, and does not ask again.
            self.state
                .lock()
                .granted(lease.id, lease.token)
                .map_or(Cause::Released, |it| it.cause())
        })
    }

    /// Renews the term. The deadline follows as far as the grantor's promise allows.
    fn renew(&self, lease: &Grant, term: u64, _: u64) -> Result<(), NotRenewed> {
        if self.state.is_inherited() {
            return Err(NotRenewed::Lost(Cause::Unreachable));
        }
        let (&RemoteGrant { id, token, .. }, now) = (lease.remote(), self.time.now());
        let mut state = self.state.lock();
        let RemoteState { tenures, metrics, .. } = &mut *state;
        let mut cause = Cause::Released;
        if let Some(tenure) = tenures.get_mut(&id).filter(|it| it.token() == Some(token)) {
            let left = tenure.work_left(now);
            if tenure.extend_term(now, term) {
                metrics.renewed(tenure, left, now);
                return Ok(());
            }
            if !tenure.is_over(now) {
                return Err(NotRenewed::Revoked(self.rate.duration_floor(left)));
            }
            cause = tenure.cause();
        }
        metrics.stats.stale += 1;
        Err(NotRenewed::Lost(cause))
    }

    /// Sets the term. The grantor is told only when that has ended.
    fn set_term(&self, lease: &Grant, term: u64, _: u64) -> bool {
        let &RemoteGrant { id, token, .. } = lease.remote();
        self.update(|state, ctx| state.set_term(id, token, term, ctx))
    }

    fn pin(&self, lease: &Grant) {
        let &RemoteGrant { id, token, .. } = lease.remote();
        self.update(|state, ctx| state.publish(id, token, Publication::pin, ctx));
    }

    fn poll_pinned(&self, lease: &Grant, waker: &Waker) -> Poll<()> {
        let &RemoteGrant { id, token, .. } = lease.remote();
        self.poll_stored(id, token, waker, &Publication::is_pinned)
    }

    /// Asks the grantor to revoke the lease. Its holder learns of it by the grantor's notice.
    fn revoke(&self, lease: &Grant, grace: Duration, _: u64) -> bool {
        let &RemoteGrant { id, token, .. } = lease.remote();
        let (now, ticks) = (self.time.now(), self.time.ticks_at_most(grace));
        let mut state = self.state.lock();
        let Some(tenure) = state.granted(id, token) else { return false };
        // The term must not end the lease before that notice has arrived.
        tenure.extend_term(now, ticks);
        let call = RemoteCall::new(tenure.call.key.clone(), tenure.call.stored_key.clone(), None);
        drop(state);
        drop(self.ask_grantor(call, Topic::Revoke(grace), (Some(token), None)));
        false
    }

    fn release(&self, lease: &Grant) {
        let &RemoteGrant { id, token, .. } = lease.remote();
        self.update(|state, ctx| {
            // The id may belong to another request by now.
            let is_stale = state.granted(id, token).map(|it| it.is_whole() && it.is_over(ctx.now));
            state.metrics.stats.stale += u64::from(is_stale.unwrap_or(true));
            if is_stale.is_some() {
                state.release(id, ctx);
            }
        });
    }
}
