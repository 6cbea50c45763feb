//! Tracks which served values still have readers, for `drain` and `revoke`.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::collections::BTreeSet;

use crate::id::Token;
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;
use crate::sync::waker_set::Wakers;

/// One call of `serve`: its lease, and its number among all calls. Later leases have larger tokens.
pub(super) type RoundId = (Token, u64);

/// The rounds in which readers may be inside.
pub(super) struct Readers(Lock<Rounds>);

struct Rounds {
    present: BTreeSet<RoundId>,
    count: u64,
    /// Of the futures that wait until readers have left.
    wakers: Wakers,
}

/// A round, until its value was dropped: then all its readers have left.
pub(super) struct Round {
    readers: Arc<Readers>,
    pub(super) id: RoundId,
}

impl Readers {
    #[inline]
    pub(super) fn new() -> Arc<Self> {
        let rounds = Rounds { present: BTreeSet::new(), count: 0, wakers: Wakers::default() };
        Arc::new(Self(Lock::new(rounds)))
    }

    /// Returns a future that waits until the readers of all rounds up to `last` have left.
    pub(super) fn all_left(self: &Arc<Self>, last: RoundId) -> AllLeft {
        AllLeft { readers: self.clone(), last, waker_index: None }
    }

    /// Begins a round, whose value will be served under the lease with a token.
    #[inline]
    pub(super) fn begin(readers: &Arc<Self>, token: Token) -> Round {
        let mut rounds = readers.0.lock();
        rounds.count += 1;
        let id = (token, rounds.count);
        rounds.present.insert(id);
        drop(rounds);
        Round { readers: readers.clone(), id }
    }
}

impl Drop for Round {
    #[inline]
    fn drop(&mut self) {
        let mut rounds = self.readers.0.lock();
        // Futures wait only for the oldest round. An empty list is skipped, as it may have many vacant slots.
        let is_awaited = rounds.present.first() == Some(&self.id) && !rounds.wakers.is_empty();
        rounds.present.remove(&self.id);
        let wakers = if is_awaited { rounds.wakers.take() } else { Vec::new() };
        drop(rounds);
        wake_all(wakers);
    }
}

/// Waits until the readers of all rounds up to `last` have left.
pub(super) struct AllLeft {
    readers: Arc<Readers>,
    last: RoundId,
    /// The index of its waker, which is woken whenever the oldest round ends.
    waker_index: Option<usize>,
}

impl Future for AllLeft {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        // The user's code: cloned and dropped while the lock is free.
        let waker = cx.waker().clone();
        let mut rounds = this.readers.0.lock();
        if rounds.present.first().is_none_or(|first| *first > this.last) {
            drop(rounds);
            return Poll::Ready(());
        }
        let former = rounds.wakers.keep(&mut this.waker_index, waker);
        drop(rounds);
        drop(former);
        Poll::Pending
    }
}

impl Drop for AllLeft {
    fn drop(&mut self) {
        let waker = self.readers.0.lock().wakers.leave(&mut self.waker_index);
        drop(waker);
    }
}
