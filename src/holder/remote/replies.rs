//! Requests whose callers wait for the grantor's response: `owner`, `revoke`, `close` and listings.

use core::future::Future;
use core::hash::BuildHasher;
use core::pin::Pin;
use core::task::{Context, Poll};

use super::call::RemoteCall;
use super::driver::Remote;
use super::state::{Found, Topic};
use crate::clock::Clock;
use crate::grantor::RequestId;
use crate::grantor::message::Origin;
use crate::holder::error::Unreachable;
use crate::holder::reply::Reply;
use crate::id::Token;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    /// Sends a question to the grantor, and returns a future for the answer.
    /// [`question`](super::state::RemoteState::question) explains the tokens.
    pub(super) fn ask_grantor(
        &self,
        call: RemoteCall<K>,
        topic: Topic,
        tokens: (Option<Token>, Option<Token>),
    ) -> Answered<K, S, C> {
        if !self.local.sweeper_thread.is_started() {
            // If there is no thread for the waker, it is called by the grantor's.
            let _ = self.local.ensure_sweeper();
        }
        let id = call.id;
        self.update(|state, ctx| state.question(call, topic, tokens, ctx));
        let remote = self.own.upgrade().expect("it was called by a reference");
        Answered { remote, id }
    }

    pub(super) fn settled_in(&self, scope: Option<Origin>) -> Reply<Result<(), Unreachable>> {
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
