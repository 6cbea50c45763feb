//! Requests whose callers wait for the grantor's response: `owner`, `revoke`, `close`, listings and values.

use core::future::{Future, poll_fn};
use core::hash::BuildHasher;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::driver::Remote;
use super::slots::RemoteSlots;
use super::state::{Found, Topic};
use crate::clock::Clock;
use crate::grantor::message::Origin;
use crate::grantor::{Grantor, Payload, RequestId};
use crate::holder::backend::{
    AnyTable, Grants, Owner, RemoteTable, ScopeHost, ScopeLink, SlotTable, unshared,
};
use crate::holder::error::{RevokeError, Unreachable};
use crate::holder::reply::Reply;
use crate::holder::role::Role;
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    /// Sends a question to the grantor, and returns a future for the answer.
    /// [`question`](super::state::RemoteState::question) explains the tokens.
    pub(super) fn question(
        &self,
        key: K,
        role: Role,
        topic: Topic,
        tokens: (Option<Token>, Option<Token>),
    ) -> Answered<K, S, C> {
        if !self.local.sweeper_thread.is_started() {
            // If there is no thread for the waker, it is called by the grantor's.
            let _ = self.local.ensure_sweeper();
        }
        let call = self.call(key, role, None);
        let id = call.id;
        self.update(|state, ctx| state.question(call, topic, tokens, ctx));
        let remote = self.own.upgrade().expect("it was called by a reference");
        Answered { remote, id }
    }

    fn settled_in(&self, scope: Option<Origin>) -> Reply<Result<(), Unreachable>> {
        let remote = self.own.upgrade().expect("it was called by a reference");
        let mut state = self.state.lock();
        state.settling_scopes += usize::from(scope.is_some());
        // What was lost before is over by now.
        Reply::new(Settled { remote, scope, lost_before: state.lost_releases, waker_index: None })
    }
}

/// Waits for the answer to a question.
pub(super) struct Answered<K: Key, S, C> {
    remote: Arc<Remote<K, S, C>>,
    id: RequestId,
}

impl<K: Key, S, C> Future for Answered<K, S, C> {
    type Output = Found;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Found> {
        let waker = cx.waker().clone();
        let mut state = self.remote.state.lock();
        let (found, replaced) = state.poll_answer(self.id, waker);
        drop(state);
        drop(replaced);
        found.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<K: Key, S, C> Drop for Answered<K, S, C> {
    fn drop(&mut self) {
        let mut state = self.remote.state.lock();
        let dropped = state.abandon(self.id);
        drop(state);
        drop(dropped);
    }
}

/// Waits until the grantor has confirmed all releases.
struct Settled<K: Key, S, C> {
    remote: Arc<Remote<K, S, C>>,
    /// `None`: of all scopes, and of the table itself.
    scope: Option<Origin>,
    lost_before: u64,
    /// The index of its waker, which is woken when all releases are confirmed.
    waker_index: Option<usize>,
}

impl<K: Key, S, C> Future for Settled<K, S, C> {
    type Output = Result<(), Unreachable>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let waker = cx.waker().clone();
        let mut state = this.remote.state.lock();
        let is_settled = state.is_settled(this.scope);
        let unused = if is_settled {
            state.settling.leave(&mut this.waker_index)
        } else {
            state.settling.keep(&mut this.waker_index, waker)
        };
        let has_lost_release = state.lost_releases > this.lost_before;
        drop(state);
        drop(unused);
        match (is_settled, has_lost_release) {
            (false, _) => Poll::Pending,
            (true, true) => Poll::Ready(Err(Unreachable)),
            (true, false) => Poll::Ready(Ok(())),
        }
    }
}

impl<K: Key, S, C> Drop for Settled<K, S, C> {
    fn drop(&mut self) {
        let mut state = self.remote.state.lock();
        state.settling_scopes -= usize::from(self.scope.is_some());
        let waker = state.settling.leave(&mut self.waker_index);
        drop(state);
        drop(waker);
    }
}

impl<K: Key, S, C> RemoteTable<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn owner(&self, key: K) -> Reply<Result<Option<Arc<str>>, Unreachable>> {
        let found = self.find(key, Role::Plain);
        Reply::new(async { Ok(found.await?.map(|(holder, _)| holder)) })
    }

    fn revoke(
        &self,
        key: K,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        self.revoke_as(key, Role::Plain, token, grace)
    }

    fn settled(&self) -> Reply<Result<(), Unreachable>> {
        self.settled_in(None)
    }

    fn store_name(&self) -> Option<&str> {
        self.grantor.store_name()
    }

    fn stored_key(&self, key: &K, role: Role) -> Option<String> {
        self.derived_key(key, role)
    }

    fn host(&self) -> Option<&dyn ScopeHost<K>> {
        Some(self)
    }

    fn unanswered(&self) -> u64 {
        self.state.lock().metrics.stats.unanswered
    }
}

impl<K: Key, S, C> ScopeHost<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn grantor(&self) -> &dyn Grantor<K> {
        &*self.grantor
    }

    fn shadows(&self, epoch: u64) -> Arc<dyn AnyTable<K>> {
        unshared::shadows(self.local.clone(), epoch)
    }

    fn slots(&self) -> Arc<dyn SlotTable<K>> {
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

    fn revoke_as(
        &self,
        key: K,
        role: Role,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        let answered = self.question(key, role, Topic::Revoke(grace), (None, token));
        Reply::new(async {
            match answered.await {
                Found::Over | Found::HeldBy(..) | Found::Listed(_) => Ok(()),
                Found::NotHeld => Err(RevokeError::NotHeld),
                Found::Unreachable => Err(RevokeError::Unreachable),
            }
        })
    }

    fn find(&self, key: K, role: Role) -> Reply<Result<Owner, Unreachable>> {
        let answered = self.question(key, role, Topic::Owner, (None, None));
        Reply::new(async {
            match answered.await {
                Found::HeldBy(holder, token) => Ok(Some((holder, token))),
                Found::Unreachable => Err(Unreachable),
                _ => Ok(None),
            }
        })
    }

    fn list(&self, prefix: K, notice: Option<Waker>) -> Reply<Grants> {
        let answered = self.question(prefix, Role::Plain, Topic::List(notice), (None, None));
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

    fn close_scope(&self, scope: &ScopeLink) {
        self.update(|state, _| {
            *scope.is_closed.lock() = true;
            state.close(Some(scope.origin))
        });
    }

    fn scope_settled(&self, scope: Origin) -> Reply<Result<(), Unreachable>> {
        self.settled_in(Some(scope))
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
            .map(|(token, key)| self.revoke(K::clone(&key), Some(token), grace))
            .collect()
    }
}
