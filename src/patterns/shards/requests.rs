//! A member's pending requests for shards.
//!
//! The group shares them with the member, and withdraws those for the shards that the member loses. Otherwise a hung
//! member would be granted such a shard, and its next owner would wait until that lease expires.

use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::collections::BTreeMap;

use crate::leases::{Acquire, AcquireError, Holder, Lease};
use crate::sync::Lock;
use crate::sync::std_arc::Arc;

/// Polling or dropping a request calls the grantor and wakers, so neither happens under the lock.
pub(super) struct Requests {
    holder: Holder<u64>,
    state: Lock<State>,
}

#[derive(Default)]
struct State {
    /// By shard.
    pending: BTreeMap<u64, Acquire<u64>>,
    /// The shard whose request the member has taken out to poll it.
    polled: Option<u64>,
}

impl Requests {
    #[inline]
    pub(super) fn new(holder: Holder<u64>) -> Arc<Self> {
        Arc::new(Self { holder, state: Lock::new(State::default()) })
    }

    /// Polls the request for a shard, or sends one if there is none. Only the member calls this.
    #[inline]
    pub(super) fn poll(
        &self,
        shard: u64,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Lease<u64>, AcquireError>> {
        let mut state = self.state.lock();
        state.polled = Some(shard);
        let pending = state.pending.remove(&shard);
        drop(state);

        let mut request = pending.unwrap_or_else(|| self.holder.acquire(shard));
        let result = Pin::new(&mut request).poll(cx);

        let mut state = self.state.lock();
        state.polled = None;
        if result.is_pending() {
            state.pending.insert(shard, request);
        }
        result
    }

    /// Cancels the requests for these shards, and releases what they were granted. The others keep their places in
    /// their queues.
    #[inline]
    pub(super) fn withdraw(&self, shards: &[u64]) {
        let mut withdrawn = Vec::new();
        let mut state = self.state.lock();
        for shard in shards {
            withdrawn.extend(state.pending.remove(shard));
        }
        let is_polled = state.polled.is_some_and(|shard| shards.contains(&shard));
        drop(state);
        drop(withdrawn);
        if is_polled {
            // The member may be preempted in that poll. Only its holder reaches the request now, and rejects all of
            // them. The member then repeats those for the shards that it keeps.
            self.holder.refuse_waiting();
        }
    }

    /// Cancels all requests. Only the member calls this.
    #[inline]
    pub(super) fn withdraw_all(&self) {
        let pending = mem::take(&mut self.state.lock().pending);
        drop(pending);
    }
}
