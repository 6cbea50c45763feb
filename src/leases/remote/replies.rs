//! Requests whose callers wait for the grantor's response: `owner`, `revoke`, `close`, listings and values.

use core::future::{Future, poll_fn};
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::call::RemoteCall;
use super::driver::Remote;
use super::publication::Publication;
use super::state::{Found, Topic};
use crate::grantor::message::ScopeId;
use crate::grantor::{Listed, Payload, RequestId};
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::leases::common::error::{RevokeError, Unreachable};
use crate::leases::common::reply::Reply;
use crate::leases::common::role::Role;
use crate::sync::std_arc::Arc;

/// The result of a listing.
pub(crate) type Grants = Result<Arc<[Listed]>, Unreachable>;
/// The name and token of a key's holder, if it has one.
type Owner = Option<(Arc<str>, Token)>;

impl<K: Key> Remote<K> {
    /// Asks the grantor who holds a key.
    pub(super) fn find(&self, key: K, role: Role) -> Reply<Result<Owner, Unreachable>> {
        let answered = self.ask_grantor(self.call(key, role, None), Topic::Owner, (None, None));
        Reply::new(async {
            match answered.await {
                Found::HeldBy(holder, token) => Ok(Some((holder, token))),
                Found::Unreachable => Err(Unreachable),
                _ => Ok(None),
            }
        })
    }

    /// Asks the grantor for the grants under a prefix.
    pub(super) fn list(&self, prefix: K, notice: Option<Waker>) -> Reply<Grants> {
        let call = self.call(prefix, Role::Plain, None);
        let answered = self.ask_grantor(call, Topic::List(notice), (None, None));
        Reply::new(async {
            if let Found::Listed(grants) = answered.await { Ok(grants) } else { Err(Unreachable) }
        })
    }

    /// Asks the grantor to revoke the lease with this token, or the current one. The reply is ready when it has ended.
    pub(super) fn revoke_key(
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

    /// Sends a new value for a lease, and repeats it until it is acknowledged or the lease ends.
    pub(super) fn publish(&self, id: HolderId, token: Token, value: Payload) {
        self.update(|state, ctx| state.publish(id, token, |it| it.set(value), ctx));
    }

    /// Waits until the current value of a lease is acknowledged. Never ready if the lease ends first.
    pub(super) fn published(&self, id: HolderId, token: Token) -> Reply<()> {
        let remote = self.to_arc();
        let version =
            self.state.lock().granted(id, token).map_or(u64::MAX, |it| it.value.version());
        Reply::new(poll_fn(move |cx| {
            remote.poll_stored(id, token, cx.waker(), &|it| it.stored >= version)
        }))
    }

    /// Returns whether the grantor has stored something of a lease. If not, its next acknowledgement wakes the waker.
    pub(super) fn poll_stored(
        &self,
        id: HolderId,
        token: Token,
        waker: &Waker,
        is_stored: &dyn Fn(&Publication) -> bool,
    ) -> Poll<()> {
        // Declared first, so that it is dropped after the lock is released.
        let mut waker = Some(waker.clone());
        let mut state = self.state.lock();
        let Some(tenure) = state.granted(id, token) else { return Poll::Pending };
        if is_stored(&tenure.value) {
            return Poll::Ready(());
        }
        tenure.value.register(&mut waker);
        Poll::Pending
    }

    /// Sends a question to the grantor, and returns a future for the answer.
    /// [`question`](super::state::RemoteState::question) explains the tokens.
    pub(super) fn ask_grantor(
        &self,
        call: RemoteCall<K>,
        topic: Topic,
        tokens: (Option<Token>, Option<Token>),
    ) -> Answered<K> {
        let answered = Answered { remote: self.to_arc(), id: call.id };
        if self.state.is_inherited() {
            // The answer to a question that the state lacks is `Unreachable`.
            return answered;
        }
        if !self.time.is_swept() {
            // If there is no thread for the waker, it is called by the grantor's.
            let _ = self.time.clone().start_sweeper();
        }
        self.update(|state, ctx| state.question(call, topic, tokens, ctx));
        answered
    }

    /// Waits until the grantor has confirmed all releases: those of one scope, or all.
    pub(super) fn settled(&self, scope: Option<ScopeId>) -> Reply<Result<(), Unreachable>> {
        let remote = self.to_arc();
        let mut state = self.state.lock();
        state.settling_scopes += usize::from(scope.is_some());
        // What was lost before is over by now.
        Reply::new(Settled { remote, scope, lost_before: state.lost_releases, waker_index: None })
    }
}

/// Waits for the answer to a question.
pub(super) struct Answered<K: Key> {
    remote: Arc<Remote<K>>,
    id: RequestId,
}

impl<K: Key> Future for Answered<K> {
    type Output = Found;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Found> {
        let waker = cx.waker().clone();
        // The waker that this replaces is dropped after the unlock.
        let (found, _replaced) = self.remote.state.lock().poll_answer(self.id, waker);
        found.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<K: Key> Drop for Answered<K> {
    fn drop(&mut self) {
        let _dropped_after_unlock = self.remote.state.lock().abandon(self.id);
    }
}

/// Waits until the grantor has confirmed all releases.
struct Settled<K: Key> {
    remote: Arc<Remote<K>>,
    /// `None`: of all scopes, and of the table itself.
    scope: Option<ScopeId>,
    lost_before: u64,
    /// The index of its waker, which is woken when all releases are confirmed.
    waker_index: Option<usize>,
}

impl<K: Key> Future for Settled<K> {
    type Output = Result<(), Unreachable>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let waker = cx.waker().clone();
        let mut state = this.remote.state.lock();
        if !state.is_settled(this.scope) {
            let _replaced = state.settling.keep(&mut this.waker_index, waker);
            drop(state);
            return Poll::Pending;
        }
        Poll::Ready(if state.lost_releases > this.lost_before { Err(Unreachable) } else { Ok(()) })
    }
}

impl<K: Key> Drop for Settled<K> {
    fn drop(&mut self) {
        // It may be registered in the parent's state.
        if self.remote.state.is_inherited() {
            return;
        }
        let mut state = self.remote.state.lock();
        state.settling_scopes -= usize::from(self.scope.is_some());
        let waker = state.settling.leave(&mut self.waker_index);
        drop(state);
        drop(waker);
    }
}
