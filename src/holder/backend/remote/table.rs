//! The backend that holders use: sends their requests to the grantor, and mirrors its grants in the local table.

use core::hash::BuildHasher;
use core::mem;
use core::task::Waker;
use core::time::Duration;
use std::io;

use super::driver::Remote;
use super::metrics::Metrics;
use super::publication::Publication;
use super::state::{Effects, RemoteState, Topic, end};
use super::tenure::{RemoteTenure, Stage};
use crate::clock::Clock;
use crate::engine::inspect::{LeaseInfo, Revoke};
use crate::error::{Held, Lost as TableLost, RenewError, TryAcquireError};
use crate::grantor::Grantor;
use crate::holder::backend::{
    AnyTable, BaseTable, QueuePlace, RemoteTable, Request, Turn, acquire_error,
};
use crate::holder::error::{AcquireError, Cause};
use crate::holder::role::{READER_MARK, Role};
use crate::holder::state::LeasesState;
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::store::handle::{Handle, Seat, Valid};
use crate::store::key::Key;
use crate::store::stripes::Counter;
use crate::sync::std_arc::Arc;
use crate::sync::wakers::wake_all;
use crate::table::lease_table::LeaseTable;

/// Returns the state of `Leases` that a grantor grants, with a table of this process for what it has granted.
pub(crate) fn leases_state<K: Key, S, C>(
    table: &LeaseTable<K, S, C>,
    grantor: Box<dyn Grantor<K>>,
) -> Arc<LeasesState<K>>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    let remote = Remote::new(table.engine().clone(), grantor);
    let leases = LeasesState::new(remote.clone());
    let _ = remote.leases.set(Arc::downgrade(&leases));
    leases
}

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    /// Puts a grant into the table of this process, as a lease. `None`: it is over already, and the request must be
    /// sent again.
    fn begin(&self, id: HolderId) -> Result<Option<Handle<K>>, AcquireError> {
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
                let slot = if let Role::Permit(slot) = tenure.role { slot } else { 0 };
                return Ok(Some(Handle::seated(*token, id, Seat { slot, ..Seat::default() }, 0)));
            }
            let (key, token, margin) = (tenure.call.key.clone(), *token, tenure.margin);
            drop(state);
            // For its holder the lease is not valid before `hold` makes it longer: this thread may be suspended here
            // until the promise is over.
            let term = self.local.rate.duration_ceil(margin.max(1));
            match self.local.acquire(&*key, id, term, |handle| handle) {
                Ok(handle) => {
                    self.hold(id, token, &handle);
                    return Ok(Some(handle.with_token(token)));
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
                    let _ = self.local.revoke_if(&*key, Revoke::Now, is_same);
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
    fn hold(&self, id: HolderId, token: Token, handle: &Handle<K>) {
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

    /// Extends the term of the work, and the lease as far as the promise allows. Calls `count` first if it is valid.
    fn extend_work(
        &self,
        lease: &Handle<K>,
        term: Duration,
        ahead: u64,
        count: fn(&mut Metrics, &mut RemoteTenure<K>, u64),
    ) -> Result<(), RenewError> {
        let until = self.extend_term(lease, term, count)?;
        // Past its end, this says why.
        self.local.renew_until(lease.local_id(), until, Some(lease), ahead)
    }

    /// Extends the term of the work, and returns the lease's deadline.
    pub(super) fn extend_term(
        &self,
        lease: &Handle<K>,
        term: Duration,
        count: fn(&mut Metrics, &mut RemoteTenure<K>, u64),
    ) -> Result<u64, RenewError> {
        let now = self.local.clock.now();
        let until = now.saturating_add(self.local.renewal_ticks_at_most(term)?);
        let mut state = self.state.lock();
        let RemoteState { tenures, metrics, .. } = &mut *state;
        let until = tenures.get_mut(&lease.holder()).map_or(now, |tenure| {
            if !tenure.is_over(now) && !tenure.is_revoked {
                count(metrics, tenure, now);
                tenure.work_until = tenure.work_until.max(until);
            }
            tenure.deadline()
        });
        Ok(until)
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

impl<K: Key, S, C> AnyTable<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn base(&self) -> &dyn BaseTable<K> {
        &*self.local
    }

    fn remote(&self) -> Option<&dyn RemoteTable<K>> {
        Some(self)
    }

    fn cause(&self, lease: &Handle<K>, lost: TableLost) -> Cause {
        let state = self.state.lock();
        let tenure = state.tenures.get(&lease.holder());
        tenure.map_or_else(|| self.local.cause(lease, lost), RemoteTenure::cause)
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.local.ensure_sweeper()
    }

    /// Grants nothing: that takes an answer of the grantor.
    fn try_acquire(&self, _: &K, _: HolderId, _: Duration) -> Result<Handle<K>, TryAcquireError> {
        let token = Token::new(1).expect("not 0");
        Err(TryAcquireError::Held(Held {
            holder: None,
            token,
            retry_after: Duration::ZERO,
            waiters: 0,
        }))
    }

    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        // It is not allowed here either, and the grantor need not be asked to find that out.
        let term = self.local.term_ticks(request.term).map_err(acquire_error)?;
        let role = request.role;
        if role != Role::Plain && self.derived_key(request.key, role).is_none() {
            return Err(AcquireError::Failed(
                "permits and shared leases need `String` keys, or a backend that implements `Grantor::key_text`".into(),
            ));
        }
        let mut call = self.call(request.key.clone(), role, Some(request.id));
        if let Some(scope) = request.scope {
            call.id = scope.origin.mark(call.id);
        }
        let tenure = RemoteTenure {
            call,
            scope: request.scope.cloned(),
            value: Publication::new(request.value.cloned()),
            holder: match role {
                Role::SharedGate => format!("{}{READER_MARK}", request.holder).into(),
                _ => request.holder.clone(),
            },
            role,
            queues: request.queues,
            takes_over: request.takes_over,
            stage: Stage::Asked,
            waker: None,
            term,
            margin: request.margin,
            began: 0,
            work_until: 0,
            promised_until: 0,
            is_revoked: false,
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
        self.turn(QueuePlace::Remote(request.id), waker)
    }

    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let QueuePlace::Remote(id) = place else { unreachable!("nothing waits in the table") };
        let waker = waker.clone();
        let mut state = self.state.lock();
        let Some(tenure) = state.tenures.get_mut(&id) else { return Ok(Turn::Again) };
        match &tenure.stage {
            Stage::Asked => {
                let replaced = tenure.waker.replace(waker);
                drop(state);
                drop(replaced);
                Ok(Turn::Waits(place))
            }
            Stage::Refused(error) => {
                let error = error.clone();
                drop(state);
                self.release_tenure(id);
                Err(error)
            }
            Stage::Granted(_) | Stage::Held(..) => {
                drop(state);
                Ok(self.begin(id)?.map_or(Turn::Again, Turn::Granted))
            }
        }
    }

    fn leave(&self, place: QueuePlace) -> Option<Handle<K>> {
        let QueuePlace::Remote(id) = place else { unreachable!("nothing waits in the table") };
        let state = self.state.lock();
        let is_granted = matches!(state.tenures.get(&id)?.stage, Stage::Granted(_));
        drop(state);
        if is_granted {
            return self.begin(id).ok().flatten();
        }
        self.release_tenure(id);
        None
    }

    fn valid_for(&self, lease: &Handle<K>) -> u64 {
        self.local.valid_for(lease)
    }

    fn renewable_for(&self, lease: &Handle<K>) -> u64 {
        self.local.renewable_for(lease)
    }

    fn excludes_for(&self, lease: &Handle<K>) -> u64 {
        let ctx = self.ctx();
        let state = self.state.lock();
        let tenure = state.tenures.get(&lease.holder()).filter(|tenure| !tenure.is_released);
        tenure.map_or(0, |tenure| tenure.free_at(&ctx).saturating_sub(ctx.now))
    }

    fn check(&self, lease: &Handle<K>, ahead: u64) -> Result<Valid, TableLost> {
        self.local.check_ahead(lease.local_id(), Some(lease), ahead)
    }

    fn began(&self, lease: &Handle<K>, _: u64) -> Option<u64> {
        self.state.lock().tenures.get(&lease.holder()).map(|tenure| tenure.began)
    }

    fn renew(&self, lease: &Handle<K>, term: Duration, ahead: u64) -> Result<(), RenewError> {
        let renewed = self.extend_work(lease, term, ahead, Metrics::renewed);
        if let Err(RenewError::Lost(_)) = renewed {
            self.local.stripes.add(Counter::Stale, 1);
        }
        renewed
    }

    fn extend_for_grace(&self, lease: &Handle<K>, term: Duration, ahead: u64) {
        let _ = self.extend_work(lease, term, ahead, |_, _, _| {});
    }

    fn release(&self, lease: &Handle<K>) {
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

    /// Asks the grantor to revoke the lease. The holder learns of it by the grantor's notice.
    fn revoke_own(&self, lease: &Handle<K>, key: &K, grace: Duration) -> bool {
        drop(self.question(
            key.clone(),
            Role::Plain,
            Topic::Revoke(grace),
            (Some(lease.token()), None),
        ));
        false
    }

    fn stats(&self) -> Stats {
        let Stats { stale, evictions, .. } = self.local.read_stats();
        Stats { stale, evictions, ..self.state.lock().stats() }
    }

    fn close(&self) {
        self.local.close();
        let mut scopes = Vec::new();
        self.update(|state, _| {
            scopes.extend(mem::take(&mut state.on_close).into_values());
            state.close(None)
        });
        wake_all(scopes);
    }
}
