//! A future that waits in the queue of a resource, for tests of the queue protocol.
//! Users wait by a [`Holder`](crate::Holder), which adds renewals, ends and time limits to the same protocol.

use core::borrow::Borrow;
use core::hash::BuildHasher;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use crate::clock::{Clock, QuantaClock};
use crate::error::TryAcquireError;
use crate::id::HolderId;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::key::into_key::IntoKey;
use crate::sync::panics;
use crate::table::engine::wait::{GrantedOrQueued, NotQueued};
use crate::table::lease::LeaseGuard;
use crate::table::lease_table::LeaseTable;
use crate::table::store::hash::Hash;
use crate::wait_queue::{MaxWaiters, NotGranted, Ticket};

/// A request that waits. Dropped, it leaves the queue, and passes on what it was granted by then.
#[doc(hidden)]
#[allow(missing_debug_implementations, reason = "only tests name it")]
#[must_use = "a future does nothing unless it is polled"]
pub struct Queued<'t, K: Key, S: BuildHasher = DefaultHashBuilder, C: Clock = QuantaClock> {
    table: &'t LeaseTable<K, S, C>,
    key: K,
    hash: Hash,
    holder: HolderId,
    term: Duration,
    /// `None` until it has asked, and if it must ask again.
    ticket: Option<Ticket>,
    /// How often it has asked.
    asked: u32,
}

impl<K: Key, S: BuildHasher, C: Clock> LeaseTable<K, S, C> {
    /// Grants `key` to `holder` for `term`, when it is its turn.
    #[doc(hidden)]
    pub fn queued<Q>(&self, key: &Q, holder: HolderId, term: Duration) -> Queued<'_, K, S, C>
    where
        K: Borrow<Q>,
        Q: core::hash::Hash + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let hash = Hash::of(&self.engine.hasher, key);
        Queued { table: self, key: key.into_key(), hash, holder, term, ticket: None, asked: 0 }
    }
}

// Nothing in it is pinned.
impl<K: Key, S: BuildHasher, C: Clock> Unpin for Queued<'_, K, S, C> {}

impl<K: Key, S: BuildHasher, C: Clock> Queued<'_, K, S, C> {
    /// Returns whether it has lost its place in a queue, and asked again.
    pub fn has_asked_again(&self) -> bool {
        self.asked > 1
    }
}

impl<'t, K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Future for Queued<'t, K, S, C> {
    type Output = Result<LeaseGuard<'t, K, S, C>, TryAcquireError>;

    /// If the key's code or a waker panics, the request can be polled again.
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { table, key, hash, holder, term, ticket, asked } = self.get_mut();
        let engine = table.engine();
        if let Some(queued) = *ticket {
            let outcome = ready!(engine.poll_outcome(*hash, queued, cx.waker()));
            *ticket = None;
            match outcome.map(|handle| LeaseGuard::new(engine, handle)) {
                Ok(lease) if lease.check().is_ok() => return Poll::Ready(Ok(lease)),
                Err(NotGranted::Closed) => return Poll::Ready(Err(TryAcquireError::Closed)),
                // The lease has expired before the task ran, or the waiter was sent away: ask again.
                Ok(_) | Err(_) => {}
            }
        }

        *asked += 1;
        let request = (*holder, engine.term_ticks(*term)?);
        if !engine.time.sweeper.is_started() {
            engine.ensure_sweeper().expect("the sweeper's thread starts");
        }
        match engine.grant_or_queue(*hash, request, key, MaxWaiters::UNBOUNDED, cx.waker()) {
            Ok(GrantedOrQueued::Granted(handle)) => {
                Poll::Ready(Ok(LeaseGuard::new(engine, handle)))
            }
            Ok(GrantedOrQueued::Queued(queued)) => {
                *ticket = Some(queued);
                Poll::Pending
            }
            Err(NotQueued::Rejected(error)) => Poll::Ready(Err(error)),
            Err(NotQueued::Full) => unreachable!("the queue is unbounded"),
        }
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Drop for Queued<'_, K, S, C> {
    fn drop(&mut self) {
        let engine = &self.table.engine;
        if let Some(Ok(handle)) = self.ticket.map(|ticket| engine.leave(self.hash, ticket)) {
            panics::in_drop(|| _ = engine.release(&handle));
        }
    }
}
