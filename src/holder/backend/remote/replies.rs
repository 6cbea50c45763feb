//! Requests whose callers wait for the grantor's response: `owner`, `revoke` and `close`.

use core::future::Future;
use core::hash::BuildHasher;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::call::RemoteCall;
use super::driver::Remote;
use super::state::Found;
use crate::clock::Clock;
use crate::grantor::RequestId;
use crate::holder::backend::RemoteTable;
use crate::holder::error::{RevokeError, Unreachable};
use crate::holder::reply::Reply;
use crate::id::Token;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    /// Asks the grantor which holder has a resource, and returns a future for the answer. With a grace, this also
    /// revokes the lease: [`question`](super::state::RemoteState::question) explains the tokens.
    pub(super) fn question(
        &self,
        key: K,
        grace: Option<Duration>,
        tokens: (Option<Token>, Option<Token>),
    ) -> Answered<K, S, C> {
        if !self.local.sweeper_thread.is_started() {
            // If there is no thread for the waker, it is called by the grantor's.
            let _ = self.local.ensure_sweeper();
        }
        let call = RemoteCall::new(Arc::new(key), None);
        let id = call.id;
        self.update(|state, ctx| state.question(call, grace, tokens, ctx));
        let remote = self.own.upgrade().expect("it was called by a reference");
        Answered { remote, id }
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
    /// The index of its waker, which is woken when all releases are confirmed.
    waker_index: Option<usize>,
}

impl<K: Key, S, C> Future for Settled<K, S, C> {
    type Output = Result<(), Unreachable>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let waker = cx.waker().clone();
        let mut state = this.remote.state.lock();
        let is_settled = state.is_settled();
        let unused = if is_settled {
            state.settling.leave(&mut this.waker_index)
        } else {
            state.settling.keep(&mut this.waker_index, waker)
        };
        let has_lost_release = state.has_lost_release;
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
        let answered = self.question(key, None, (None, None));
        Reply::new(async {
            match answered.await {
                Found::HeldBy(holder) => Ok(Some(holder)),
                Found::NotHeld | Found::Over => Ok(None),
                Found::Unreachable => Err(Unreachable),
            }
        })
    }

    fn revoke(
        &self,
        key: K,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        let answered = self.question(key, Some(grace), (None, token));
        Reply::new(async {
            match answered.await {
                Found::Over | Found::HeldBy(_) => Ok(()),
                Found::NotHeld => Err(RevokeError::NotHeld),
                Found::Unreachable => Err(RevokeError::Unreachable),
            }
        })
    }

    fn settled(&self) -> Reply<Result<(), Unreachable>> {
        let remote = self.own.upgrade().expect("it was called by a reference");
        // What was lost before is over by now.
        remote.state.lock().has_lost_release = false;
        Reply::new(Settled { remote, waker_index: None })
    }

    fn unanswered(&self) -> u64 {
        self.state.lock().metrics.stats.unanswered
    }
}
