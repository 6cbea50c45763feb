//! Opens a connection, and implements [`Host`] for it.

use core::future::poll_fn;
use core::hash::BuildHasher;
use core::mem;
use core::task::{Poll, Waker};
use core::time::Duration;

use super::backend::RemoteBackend;
use super::driver::Remote;
use super::host::{Grants, Host, Owner, Request, ScopeLink};
use super::slots::RemoteSlots;
use super::state::{Found, Topic};
use crate::clock::Clock;
use crate::engine::inspect::LeaseInfo;
use crate::grantor::message::Origin;
use crate::grantor::{Grantor, Payload};
use crate::holder::error::{AcquireError, RevokeError, Unreachable};
use crate::holder::grant::{Grant, Keeper};
use crate::holder::reply::Reply;
use crate::holder::role::Role;
use crate::holder::state::LeasesState;
use crate::holder::state::backend::{Source, Turn};
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;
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
    let backend =
        Arc::new(RemoteBackend { host: remote.clone(), host_key: Box::new(K::clone), scope: None });
    let plain = Source::new(backend.clone(), remote.clone());
    let leases = Arc::new(LeasesState::new(remote.local.clone(), backend, plain));
    #[cfg(feature = "tracing")]
    leases.trace_expirations(&remote.local.events);
    let _ = remote.leases.set(Arc::downgrade(&leases));
    leases
}

impl<K: Key, S, C> Host<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn grantor(&self) -> &dyn Grantor<K> {
        &*self.grantor
    }

    fn pools(&self) -> bool {
        self.pools
    }

    fn send(&self, request: Request<'_, K>) -> Result<(), AcquireError> {
        self.send_request(request)
    }

    fn turn(&self, id: HolderId, waker: &Waker) -> Result<Turn, AcquireError> {
        self.poll_response(id, waker)
    }

    fn leave(&self, id: HolderId) -> (Option<Grant>, Option<Waker>) {
        self.cancel_request(id)
    }

    fn inspect(&self, key: &K) -> Option<LeaseInfo> {
        self.local.inspect(key)
    }

    fn stored_key(&self, key: &K, role: Role) -> Option<String> {
        self.derived_key(key, role)
    }

    fn stats(&self) -> Stats {
        let Stats { stale, evictions, .. } = self.local.read_stats();
        Stats { stale, evictions, ..self.state.lock().stats() }
    }

    fn slots(&self) -> Arc<dyn Keeper> {
        Arc::new(RemoteSlots(self.own.upgrade().expect("it was called by a reference")))
    }

    fn count(&self, change: fn(&mut Stats)) {
        change(&mut self.state.lock().metrics.stats);
    }

    fn count_grant(&self, id: HolderId, waiting_since: Option<u64>) {
        let (now, state) = (self.local.clock.now(), &mut *self.state.lock());
        if let Some(tenure) = state.tenures.get_mut(&id) {
            (tenure.has_queued, tenure.asked_at) =
                (waiting_since.is_some(), waiting_since.unwrap_or(now));
            state.metrics.granted(tenure, now);
        }
    }

    fn revoke(
        &self,
        key: K,
        role: Role,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        let answered =
            self.ask_grantor(self.call(key, role, None), Topic::Revoke(grace), (None, token));
        Reply::new(async {
            match answered.await {
                Found::Over | Found::HeldBy(..) | Found::Listed(_) => Ok(()),
                Found::NotHeld => Err(RevokeError::NotHeld),
                Found::Unreachable => Err(RevokeError::Unreachable),
            }
        })
    }

    fn find(&self, key: K, role: Role) -> Reply<Result<Owner, Unreachable>> {
        let answered = self.ask_grantor(self.call(key, role, None), Topic::Owner, (None, None));
        Reply::new(async {
            match answered.await {
                Found::HeldBy(holder, token) => Ok(Some((holder, token))),
                Found::Unreachable => Err(Unreachable),
                _ => Ok(None),
            }
        })
    }

    fn list(&self, prefix: K, notice: Option<Waker>) -> Reply<Grants> {
        let answered = self.ask_grantor(
            self.call(prefix, Role::Plain, None),
            Topic::List(notice),
            (None, None),
        );
        Reply::new(async {
            if let Found::Listed(grants) = answered.await { Ok(grants) } else { Err(Unreachable) }
        })
    }

    fn publish(&self, id: HolderId, token: Token, value: Payload) {
        self.update(|state, ctx| state.publish(id, token, value, ctx));
    }

    fn published(&self, id: HolderId, token: Token) -> Reply<()> {
        let remote = self.own.upgrade().expect("it was called by a reference");
        let version =
            self.state.lock().granted(id, token).map_or(u64::MAX, |it| it.value.version());
        Reply::new(poll_fn(move |cx| {
            // Declared first, so that it is dropped after the lock is released.
            let waker = cx.waker().clone();
            let mut state = remote.state.lock();
            let Some(tenure) = state.granted(id, token) else { return Poll::Pending };
            if tenure.value.stored >= version {
                return Poll::Ready(());
            }
            if !tenure.value.wakers.iter().any(|known| known.will_wake(&waker)) {
                tenure.value.wakers.push(waker);
            }
            Poll::Pending
        }))
    }

    fn close(&self, scope: Option<&ScopeLink>) {
        if let Some(scope) = scope {
            return self.update(|state, _| {
                *scope.is_closed.lock() = true;
                state.close(Some(scope.origin))
            });
        }
        self.local.close();
        let mut scopes = Vec::new();
        self.update(|state, _| {
            scopes.extend(mem::take(&mut state.on_close).into_values());
            state.close(None)
        });
        wake_all(scopes);
    }

    fn settled(&self, scope: Option<Origin>) -> Reply<Result<(), Unreachable>> {
        self.settled_in(scope)
    }

    fn wake_on_close(&self, scope: Origin, waker: Option<Waker>) {
        let mut state = self.state.lock();
        match waker {
            // `close` closes the local table before it takes the wakers under this lock.
            Some(waker) if self.local.is_closed() => {
                drop(state);
                waker.wake();
            }
            Some(waker) => drop(state.on_close.insert(scope, waker)),
            None => drop(state.on_close.remove(&scope)),
        }
    }

    fn revoke_scopes(&self, grace: Duration) -> Vec<Reply<Result<(), RevokeError>>> {
        let state = self.state.lock();
        let scoped = state.tenures.values().filter(|it| it.scope.is_some() && !it.is_released);
        let held: Vec<_> =
            scoped.filter_map(|it| Some((it.token()?, it.call.key.clone()))).collect();
        drop(state);
        held.into_iter()
            .map(|(token, key)| Host::revoke(self, K::clone(&key), Role::Plain, Some(token), grace))
            .collect()
    }
}
