//! Sends a request for a lease to the grantor, and collects the grant. All of this runs on the requester's thread.

use core::any::Any;
use core::hash::BuildHasher;
use core::mem::DropGuard;
use core::task::Waker;

use foldhash::fast::FixedState;

use super::connection::ScopeLink;
use super::driver::Remote;
use super::publication::Publication;
use super::tenure::{Limits, RemoteTenure, Stage};
use crate::error::TryAcquireError;
use crate::grantor::Pool;
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::leases::common::error::{AcquireError, Cause, acquire_error};
use crate::leases::common::role::{READER_MARK, Role};
use crate::leases::state::grant::{Apart, Grant};
use crate::leases::state::remote_grant::RemoteGrant;
use crate::leases::state::seam::{Options, Turn};
use crate::leases::state::{LeasesState, Tenure};
use crate::sync::panics;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::wake::{wake_all, weak_waker};
use crate::wait_queue::Signal;

impl<K: Key> Remote<K> {
    /// Sends the request of a tenure, under the key that the grantor sees.
    pub(super) fn send<T: Key>(
        &self,
        own: &Tenure<T>,
        key: K,
        options: Options<'_>,
        scope: Option<&ScopeLink>,
    ) -> Result<(), AcquireError> {
        if self.state.is_inherited() {
            return Err(AcquireError::Failed(
                "this process was forked after it had connected to the backend: connect again"
                    .into(),
            ));
        }
        let (id, role, holder) = (own.id(), own.role(), &own.holder);
        // An invalid term fails without a round trip.
        let term = self.time.term_ticks(holder.terms.granted)?;
        if role != Role::Plain && self.derived_key(&key, role).is_none() {
            return Err(AcquireError::Failed(
                "permits and shared leases need `String` keys, or a backend that implements `Grantor::key_text`".into(),
            ));
        }
        let (pool, stored_role) = if self.pools { pooled(role) } else { (None, role) };
        let line = options.queues.then(|| FixedState::default().hash_one(&key));
        let mut call = self.call(key, stored_role, Some(id));
        if let Some(scope) = scope {
            call.id = scope.id.mark(call.id);
        }
        let mut tenure = RemoteTenure {
            call,
            is_scoped: scope.is_some(),
            value: Publication::new(options.value.cloned()),
            holder: match role {
                Role::SharedGate => format!("{}{READER_MARK}", &*holder.name).into(),
                _ => holder.name.to_shared(),
            },
            role,
            pool,
            queues: options.queues,
            // A grantor without pins would take over a lease that serves reads.
            takes_over: options.takes_over && self.grantor.pins(),
            stage: Stage::Asked,
            signal: Signal::NONE,
            line,
            notice: notice(Arc::downgrade(&holder.leases), id),
            key_hash: None,
            term,
            margin: holder.terms.margin,
            limits: Limits::default(),
            over: None,
            is_released: false,
            asked_at: self.time.now(),
            has_queued: false,
            counted_at: None,
        };
        // A tenure that is rejected is returned, as its key must be dropped without the lock.
        let rejected = self.update(|state, ctx| {
            // Under the lock, as `close` rejects only the requests that it finds in the state.
            if self.time.is_closed() || scope.is_some_and(|scope| *scope.is_closed.lock()) {
                return Some(tenure);
            }
            // A grant that is pinned from its start serves reads without another round trip.
            let text = (&*tenure.call.key as &dyn Any).downcast_ref::<String>();
            let has_read_lease = text.is_some_and(|key| state.read_leases.contains_key(key));
            if role == Role::Plain && (has_read_lease || scope.is_some_and(|scope| scope.pins)) {
                tenure.value.pin();
            }
            state.ask(id, tenure, ctx);
            None
        });
        if rejected.is_some() { Err(AcquireError::Closed) } else { Ok(()) }
    }

    /// Returns what has become of a request. If it still waits, the response wakes the waker.
    pub(super) fn turn(&self, id: HolderId, waker: &Waker) -> Result<Turn, AcquireError> {
        let waker = waker.clone();
        let now = self.time.now();
        let mut state = self.state.lock();
        let Some(tenure) = state.tenures.get_mut(&id) else { return Ok(Turn::Again) };
        match &tenure.stage {
            Stage::Asked => {
                let place = tenure.place(id);
                let replaced = state.park(id, waker, now);
                drop(state);
                drop(replaced);
                Ok(Turn::Waits(place))
            }
            Stage::Refused(error) => {
                let error = error.clone();
                drop(state);
                self.withdraw(id);
                Err(error)
            }
            Stage::TimedOut => {
                drop(state);
                self.withdraw(id);
                Err(AcquireError::TimedOut)
            }
            Stage::Skipped => {
                // This poll answers the roll call, however late.
                let replaced = state.park(id, waker, now);
                drop(state);
                drop(replaced);
                self.withdraw(id);
                Ok(Turn::Again)
            }
            Stage::Granted(_) => {
                drop(state);
                Ok(self.collect(id)?.map_or(Turn::Again, Turn::Served))
            }
        }
    }

    /// Cancels a request. Returns its lease if it was granted one, and its waker if it was not woken.
    pub(super) fn leave(&self, id: HolderId) -> (Option<Grant>, Option<Waker>) {
        let waker = self.state.lock().tenures.get_mut(&id).and_then(|tenure| tenure.signal.take());
        (self.collect(id).ok().flatten(), waker)
    }

    /// Returns the lease of a request. If it has no valid one, withdraws the request.
    fn collect(&self, id: HolderId) -> Result<Option<Grant>, AcquireError> {
        // Also if the code of a key panics.
        let withdraw = DropGuard::new((), |()| panics::in_drop(|| self.withdraw(id)));
        let now = self.time.now();
        let mut state = self.state.lock();
        state.leave_line(id);
        let Some(tenure) = state.tenures.get(&id) else { return Ok(None) };
        let Some(grant) = tenure.valid_grant(now).cloned() else { return Ok(None) };
        let plain_key = (tenure.role == Role::Plain).then(|| tenure.call.key.clone());
        drop(state);
        if self.time.is_closed() {
            return Err(AcquireError::Closed);
        }
        if let Some(key) = plain_key {
            if !self.supersede(&key, &grant)? {
                return Ok(None);
            }
            let max_capacity = self.max_capacity;
            if self.state.lock().holds_more_than(max_capacity, now) {
                return Err(acquire_error(TryAcquireError::Full { max_capacity }));
            }
        }
        DropGuard::dismiss(withdraw);
        Ok(Some(Grant::Apart(Apart::Remote(grant))))
    }

    /// Ends the earlier leases of this process on a key that the grantor has granted again, without waiting for its
    /// notice. Returns `false` if another request has taken the key over from this grant already.
    fn supersede(&self, key: &K, grant: &RemoteGrant) -> Result<bool, AcquireError> {
        let hash = (self.hash_key)(key)?;
        // First, so that of two requests that collect at once, at least one finds the other.
        self.state.lock().index(grant.id, hash);
        for (id, token, held_key) in self.holders_by_hash(key, hash) {
            if token > grant.token {
                return Ok(false);
            }
            if id != grant.id {
                let notice = self.update(|state, ctx| {
                    // By now the id may hold another key, whose token can be equal. Each request has its own `Arc`.
                    state.granted(id, token).filter(|it| Arc::ptr_eq(&it.call.key, &held_key))?;
                    state.end(id, Cause::Taken, ctx)
                });
                // On this thread, so that the end is reported before the next grant.
                wake_all(notice);
            }
        }
        Ok(true)
    }

    /// Returns the request of this process that holds the plain lease on a key, and its token.
    pub(super) fn holder(&self, key: &K) -> Option<(HolderId, Token)> {
        let holders = self.holders_by_hash(key, (self.hash_key)(key).ok()?);
        holders.map(|(id, token, _)| (id, token)).max_by_key(|(_, token)| *token)
    }

    /// Returns the requests that have collected a plain lease on a key, if that is valid. Compares keys without the lock.
    fn holders_by_hash(
        &self,
        key: &K,
        hash: u64,
    ) -> impl Iterator<Item = (HolderId, Token, Arc<K>)> {
        let now = self.time.now();
        let found = self.state.lock().indexed(hash, now);
        found.into_iter().filter(move |(_, _, other)| **other == *key)
    }

    /// Removes a request, and releases its grant at the grantor.
    fn withdraw(&self, id: HolderId) {
        self.update(|state, ctx| state.release(id, ctx));
    }
}

/// Returns a waker that tells a holder of `leases` that its lease was revoked or has ended.
fn notice<K: Key>(leases: Weak<LeasesState<K>>, id: HolderId) -> Waker {
    weak_waker(leases, move |leases| {
        if let Some(tenure) = leases.tenure(id).filter(|tenure| tenure.granted().is_some()) {
            // If the lease has ended, this ends the tenure, and wakes the futures that wait for that.
            if tenure.left().is_ok() {
                // It is being revoked, and ends earlier.
                tenure.report_end();
            }
        }
    })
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
