//! Sends requests to the grantor, and mirrors its grants in the local table.

use core::hash::BuildHasher;
use core::task::Waker;
use core::time::Duration;

use super::call::RemoteCall;
use super::driver::Remote;
use super::host::Request;
use super::metrics::Metrics;
use super::publication::Publication;
use super::state::{Effects, RemoteState, Topic, end};
use super::tenure::{RemoteTenure, Stage};
use crate::clock::Clock;
use crate::engine::inspect::{LeaseInfo, Revoke};
use crate::error::{Lost as TableLost, RenewError, TryAcquireError};
use crate::grantor::Pool;
use crate::holder::error::{AcquireError, Cause};
use crate::holder::grant::{Grant, Keeper, NotRenewed, PermitRef, cause_of};
use crate::holder::role::{READER_MARK, Role};
use crate::holder::state::backend::{Place, Turn};
use crate::holder::time::base::{Timebase, acquire_error};
use crate::id::{HolderId, Token};
use crate::store::handle::{Handle, Valid};
use crate::store::key::Key;
use crate::store::stripes::Counter;

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    pub(super) fn send_request(&self, request: Request<'_, K>) -> Result<(), AcquireError> {
        // It is not allowed here either, and the grantor need not be asked to find that out.
        let term = self.local.term_ticks(request.term).map_err(acquire_error)?;
        let role = request.role;
        if role != Role::Plain && self.derived_key(&request.key, role).is_none() {
            return Err(AcquireError::Failed(
                "permits and shared leases need `String` keys, or a backend that implements `Grantor::key_text`".into(),
            ));
        }
        let (pool, stored_role) = if self.pools { pooled(role) } else { (None, role) };
        let mut call = self.call(request.key, stored_role, Some(request.id));
        if let Some(scope) = request.scope {
            call.id = scope.origin.mark(call.id);
        }
        let tenure = RemoteTenure {
            call,
            scope: request.scope.cloned(),
            value: Publication::new(request.options.value.cloned()),
            holder: match role {
                Role::SharedGate => format!("{}{READER_MARK}", request.holder).into(),
                _ => request.holder.clone(),
            },
            role,
            pool,
            queues: request.options.queues,
            takes_over: request.options.takes_over,
            stage: Stage::Asked,
            waker: None,
            term,
            margin: request.margin,
            began: 0,
            work_until: 0,
            promised_until: 0,
            is_revoked: false,
            is_draining: false,
            over: None,
            is_released: false,
            asked_at: self.local.clock.now(),
            has_queued: false,
            counted_at: None,
        };
        let mut refused = None;
        self.update(|state, ctx| {
            // `close` may have refused already what was in the state.
            if self.local.is_closed() || request.scope.is_some_and(|scope| *scope.is_closed.lock())
            {
                refused = Some(tenure);
                return Effects::new();
            }
            state.ask(request.id, tenure, ctx)
        });
        if refused.is_some() {
            return Err(AcquireError::Closed);
        }
        Ok(())
    }

    pub(super) fn poll_response(&self, id: HolderId, waker: &Waker) -> Result<Turn, AcquireError> {
        let waker = waker.clone();
        let mut state = self.state.lock();
        let Some(tenure) = state.tenures.get_mut(&id) else { return Ok(Turn::Again) };
        match &tenure.stage {
            Stage::Asked => {
                let replaced = tenure.waker.replace(waker);
                drop(state);
                drop(replaced);
                Ok(Turn::Waits(Place::default()))
            }
            Stage::Refused(error) => {
                let error = error.clone();
                drop(state);
                self.release_tenure(id);
                Err(error)
            }
            Stage::Granted(_) | Stage::Held(..) => {
                drop(state);
                Ok(self.begin(id)?.map_or(Turn::Again, Turn::Served))
            }
        }
    }

    pub(super) fn cancel_request(&self, id: HolderId) -> (Option<Grant>, Option<Waker>) {
        let mut state = self.state.lock();
        let Some(tenure) = state.tenures.get_mut(&id) else { return (None, None) };
        let (is_granted, waker) = (matches!(tenure.stage, Stage::Granted(_)), tenure.waker.take());
        drop(state);
        if is_granted {
            return (self.begin(id).ok().flatten(), waker);
        }
        self.release_tenure(id);
        (None, waker)
    }

    /// Puts a grant into the table of this process, as a lease. `None`: it is over already, and the request must be
    /// sent again.
    fn begin(&self, id: HolderId) -> Result<Option<Grant>, AcquireError> {
        let mut strangers = 0;
        loop {
            let now = self.local.clock.now();
            let state = self.state.lock();
            let tenure = state.tenures.get(&id).filter(|tenure| !tenure.is_over(now));
            let Some((tenure, Stage::Granted(token))) =
                tenure.map(|tenure| (tenure, &tenure.stage))
            else {
                drop(state);
                self.release_tenure(id);
                return Ok(None);
            };
            if tenure.role != Role::Plain {
                // Not mirrored: see `slots`.
                let slot = if let Role::Permit(slot) | Role::Shared(slot) = tenure.role {
                    slot
                } else {
                    0
                };
                return Ok(Some(Grant::new_permit(
                    *token,
                    id,
                    PermitRef { slot, ..PermitRef::default() },
                    0,
                )));
            }
            let (key, token, margin) = (tenure.call.key.clone(), *token, tenure.margin);
            drop(state);
            // For its holder the lease is not valid before `hold` makes it longer: this thread may be suspended here
            // until the promise is over.
            let term = self.local.rate.duration_ceil(margin.max(1));
            match self.local.acquire(&*key, id, term, |handle| handle) {
                Ok(handle) => {
                    self.hold(id, token, &handle);
                    return Ok(Some(Grant::Table(handle.with_token(token))));
                }
                Err(TryAcquireError::Held(held))
                    if held.holder.is_some_and(|it| self.is_newer(it, token)) =>
                {
                    // Another request took the resource over before this one had its lease.
                    self.release_tenure(id);
                    return Ok(None);
                }
                Err(TryAcquireError::Held(held))
                    if held.holder.is_some_and(|it| self.displace(it)) =>
                {
                    // The thread of that request may not have noted yet that the table has the lease.
                    let is_same = |found: &LeaseInfo| found.token == held.token;
                    let _ = self.local.revoke_if(&*key, Revoke::Now, &is_same);
                }
                // A release has come in between, at most once.
                Err(TryAcquireError::Held(_)) if strangers == 0 => strangers += 1,
                Err(refusal) => {
                    self.release_tenure(id);
                    return Err(match refusal {
                        TryAcquireError::Held(_) => AcquireError::Failed(
                            "the table of this process has leases of its own: give the grantor another one".into(),
                        ),
                        refusal => acquire_error(refusal),
                    });
                }
            }
        }
    }

    /// Records that the table has the lease, and brings it up to date with answers that came meanwhile.
    fn hold(&self, id: HolderId, token: Token, handle: &Handle) {
        let grant = handle.local_id();
        self.update(|state, ctx| state.hold(id, (token, grant), ctx));
    }

    /// Returns whether the grantor has granted a request its lease after the one with a token.
    fn is_newer(&self, id: HolderId, token: Token) -> bool {
        let state = self.state.lock();
        let stage = state.tenures.get(&id).map(|tenure| &tenure.stage);
        matches!(stage, Some(Stage::Granted(own) | Stage::Held(own, _)) if *own > token)
    }

    /// Ends the lease of a request whose resource the grantor has granted again. `false`: there is no such request.
    fn displace(&self, former: HolderId) -> bool {
        let mut is_held = false;
        self.update(|state, ctx| {
            let mut effects = Effects::new();
            if let Some(tenure) = state.tenures.get_mut(&former) {
                is_held = matches!(tenure.stage, Stage::Granted(_) | Stage::Held(..));
                end(tenure, Cause::Taken, ctx.now, &mut effects);
                state.metrics.ended(tenure, ctx.now);
            }
            effects
        });
        if is_held {
            self.end_notice(former).wake();
        }
        is_held
    }

    /// Extends the term of the work, and returns the lease's deadline. Calls `count` first if the lease is valid.
    pub(super) fn extend_term(
        &self,
        id: HolderId,
        term: u64,
        count: fn(&mut Metrics, &mut RemoteTenure<K>, u64),
    ) -> u64 {
        let now = self.local.clock.now();
        let mut state = self.state.lock();
        let RemoteState { tenures, metrics, .. } = &mut *state;
        tenures.get_mut(&id).map_or(now, |tenure| {
            if !tenure.is_over(now) && !tenure.is_revoked {
                count(metrics, tenure, now);
                tenure.work_until = tenure.work_until.max(now.saturating_add(term));
            }
            tenure.deadline()
        })
    }

    /// Checks a lease that has no mirror: a slot, or a lease that drains. Returns `None` if it has one.
    ///
    /// If it is revoked, this also returns the rest of its grace.
    pub(super) fn check_unmirrored(
        &self,
        id: HolderId,
        token: Token,
        ahead: u64,
    ) -> Option<Result<(Valid, Duration), Cause>> {
        let mut state = self.state.lock();
        let now = self.local.clock.now();
        let tenure =
            state.granted(id, token).filter(|it| it.role != Role::Plain || it.is_draining)?;
        if tenure.is_over(now) {
            return Some(Err(tenure.cause()));
        }
        let valid =
            Valid { remaining: tenure.deadline() - now - ahead, closing: tenure.is_revoked };
        Some(Ok((valid, self.local.rate.duration_floor(tenure.work_until - now - ahead))))
    }

    /// Returns why a lease has ended.
    pub(super) fn cause(&self, id: HolderId, lost: TableLost) -> Cause {
        self.state.lock().tenures.get(&id).map_or_else(|| cause_of(lost), RemoteTenure::cause)
    }

    /// Returns for how many ticks the grantor keeps others from the key of a lease.
    pub(super) fn time_until_free(&self, id: HolderId) -> u64 {
        let ctx = self.ctx();
        let state = self.state.lock();
        let tenure = state.tenures.get(&id).filter(|tenure| !tenure.is_released);
        tenure.map_or(0, |tenure| tenure.free_at(&ctx).saturating_sub(ctx.now))
    }

    /// Asks the grantor to revoke a lease of this process. Its holder learns of it by the grantor's notice.
    pub(super) fn revoke_own(&self, id: HolderId, token: Token, grace: Duration) {
        let state = self.state.lock();
        let tenure = state.tenures.get(&id).filter(|it| it.token() == Some(token));
        let Some((key, stored_key)) =
            tenure.map(|it| (it.call.key.clone(), it.call.stored_key.clone()))
        else {
            return;
        };
        drop(state);
        let mut call = RemoteCall::new(key, None);
        call.stored_key = stored_key;
        drop(self.ask_grantor(call, Topic::Revoke(grace), (Some(token), None)));
    }

    /// Removes a request, and releases its grant at the grantor.
    fn release_tenure(&self, id: HolderId) {
        self.update(|state, ctx| {
            let mut effects = Effects::new();
            state.release(id, ctx, &mut effects);
            effects
        });
    }
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Keeper for Remote<K, S, C> {
    fn valid_for(&self, lease: &Grant) -> u64 {
        self.local.valid_for(lease)
    }

    fn renewable_for(&self, lease: &Grant) -> u64 {
        self.local.renewable_for(lease)
    }

    fn excludes_for(&self, lease: &Grant) -> u64 {
        self.time_until_free(lease.handle().holder())
    }

    fn check(&self, lease: &Grant, ahead: u64) -> Result<Valid, Cause> {
        let lease = lease.handle();
        let draining = || {
            let checked = self.check_unmirrored(lease.holder(), lease.token(), ahead)?;
            Some(checked.map(|(valid, _)| valid))
        };
        draining().unwrap_or_else(|| {
            let checked = self.local.check_ahead(lease.local_id(), Some(lease), ahead);
            // It may have begun to drain just now.
            checked
                .or_else(|lost| draining().unwrap_or_else(|| Err(self.cause(lease.holder(), lost))))
        })
    }

    fn began(&self, lease: &Grant) -> Option<u64> {
        self.state.lock().tenures.get(&lease.handle().holder()).map(|tenure| tenure.began)
    }

    fn renew(&self, lease: &Grant, term: u64, ahead: u64) -> Result<(), NotRenewed> {
        let lease = lease.handle();
        // As far as the grantor's promise allows.
        let until = self.extend_term(lease.holder(), term, Metrics::renewed);
        let renewed = self.local.renew_until(lease.local_id(), until, Some(lease), ahead);
        if let Err(RenewError::Lost(_)) = renewed {
            if let Some(Ok((_, grace))) =
                self.check_unmirrored(lease.holder(), lease.token(), ahead)
            {
                return Err(NotRenewed::Revoked(grace));
            }
            self.local.stripes.add(Counter::Stale, 1);
        }
        renewed.map_err(|error| NotRenewed::of(error, |lost| self.cause(lease.holder(), lost)))
    }

    fn revoke(&self, lease: &Grant, grace: Duration, ahead: u64) -> bool {
        let lease = lease.handle();
        let until = self.extend_term(lease.holder(), self.local.ticks_at_most(grace), |_, _, _| {});
        let _ = self.local.renew_until(lease.local_id(), until, Some(lease), ahead);
        self.revoke_own(lease.holder(), lease.token(), grace);
        false
    }

    fn revokes_later(&self) -> bool {
        true
    }

    fn release(&self, lease: &Grant) {
        let lease = lease.handle();
        let grant = lease.local_id();
        // Lost already: then there is nothing to release.
        let _ = self.local.release_slow(grant, None);
        self.update(|state, ctx| {
            let mut effects = Effects::new();
            // The id may belong to another request by now.
            if state.has(lease.holder(), grant) {
                state.release(lease.holder(), ctx, &mut effects);
            }
            effects
        });
    }
}

/// Returns what a role asks of a grantor with pools, and the role under whose key it asks.
fn pooled(role: Role) -> (Option<Pool>, Role) {
    match role {
        Role::Permit(last) => (Some(Pool::Permit { limit: last + 1 }), Role::PermitGate),
        Role::Shared(_) => (Some(Pool::Shared), Role::SharedGate),
        Role::Exclusive => (Some(Pool::Exclusive), role),
        _ => (None, role),
    }
}
