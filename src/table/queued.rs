//! A future that waits in the queue of a resource, for tests of the queue protocol.
//! Users wait by a [`Holder`](crate::Holder), which adds renewals, ends and time limits to the same protocol.

use core::borrow::Borrow;
use core::fmt;
use core::future::Future;
use core::hash::BuildHasher;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use crate::clock::{Clock, QuantaClock};
use crate::error::TryAcquireError;
use crate::id::HolderId;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::key::into_key::IntoKey;
use crate::table::engine::state::Engine;
use crate::table::engine::wait::{GrantedOrQueued, NotQueued};
use crate::table::lease::LeaseGuard;
use crate::table::lease_table::LeaseTable;
use crate::table::store::handle::Handle;
use crate::table::store::hash::Hash;
use crate::wait_queue::{MaxWaiters, NotGranted, Ticket};

#[derive(Clone, Copy)]
enum Stage {
    /// It has not asked yet, or must ask again.
    Asks,
    Waits(Ticket),
    Done,
}

/// A request that waits. Dropped, it leaves the queue, and passes on what it was granted by then.
#[doc(hidden)]
#[must_use = "a future does nothing unless it is polled"]
pub struct Queued<'t, K: Key, S: BuildHasher = DefaultHashBuilder, C: Clock = QuantaClock> {
    table: &'t LeaseTable<K, S, C>,
    key: K,
    hash: Hash,
    holder: HolderId,
    term: Duration,
    stage: Stage,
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
        Queued {
            table: self,
            key: key.into_key(),
            hash,
            holder,
            term,
            stage: Stage::Asks,
            asked: 0,
        }
    }
}

// Nothing in it is pinned.
impl<K: Key, S: BuildHasher, C: Clock> Unpin for Queued<'_, K, S, C> {}

impl<'t, K: Key, S, C> Future for Queued<'t, K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    type Output = Result<LeaseGuard<'t, K, S, C>, TryAcquireError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let engine = this.table.engine();
        loop {
            // If the key's code or a waker panics, the stage stays as it is, and the request can be polled again.
            let done = match this.stage {
                Stage::Done => panic!("polled after it was done"),
                Stage::Asks => match this.ask(cx) {
                    Ok(GrantedOrQueued::Granted(handle)) => Ok(handle),
                    Ok(GrantedOrQueued::Queued(ticket)) => {
                        this.stage = Stage::Waits(ticket);
                        return Poll::Pending;
                    }
                    Err(error) => Err(error),
                },
                Stage::Waits(ticket) => {
                    let outcome = ready!(engine.poll_outcome(this.hash, ticket, cx.waker()));
                    this.stage = Stage::Asks;
                    match outcome {
                        Ok(handle) if engine.is_in_time(&handle) => Ok(handle),
                        Err(NotGranted::Closed) => Err(TryAcquireError::Closed),
                        // The lease expired before the task ran, or the waiter was sent away: ask again.
                        Ok(_) | Err(_) => continue,
                    }
                }
            };
            this.stage = Stage::Done;
            return Poll::Ready(done.map(|handle| LeaseGuard::new(engine, handle)));
        }
    }
}

impl<K: Key, S, C> Queued<'_, K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    /// Returns whether it has lost its place in a queue, and asked again.
    pub fn has_asked_again(&self) -> bool {
        self.asked > 1
    }

    fn ask(&mut self, cx: &Context<'_>) -> Result<GrantedOrQueued, TryAcquireError> {
        self.asked += 1;
        let engine = self.table.engine();
        let ticks = engine.term_ticks(self.term)?;
        if !engine.time.sweeper.is_started() {
            engine.ensure_sweeper().expect("the sweeper's thread starts");
        }
        let (request, max_waiters) = ((self.holder, ticks), MaxWaiters::UNBOUNDED);
        let asked = engine.grant_or_queue(self.hash, request, &self.key, max_waiters, cx.waker());
        asked.map_err(|error| match error {
            NotQueued::Rejected(error) => error,
            NotQueued::Full => unreachable!("the queue is unbounded"),
        })
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Drop for Queued<'_, K, S, C> {
    fn drop(&mut self) {
        if let Stage::Waits(ticket) = self.stage {
            self.table.engine.abandon(self.hash, ticket);
        }
    }
}

impl<K: Key, S: BuildHasher, C: Clock> fmt::Debug for Queued<'_, K, S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queued").field("holder", &self.holder).finish_non_exhaustive()
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns whether a lease that was granted to a waiter is still valid. If it is not, the lease is released, as
    /// others may wait for it.
    fn is_in_time(&self, handle: &Handle) -> bool {
        // This releases the lease also if the check panics.
        let back = self.give_back(handle);
        let in_time = self.check(handle).is_ok();
        if in_time {
            mem::forget(back);
        }
        in_time
    }

    /// Takes a waiter out of its queue, and releases the lease if it was granted one.
    fn abandon(&self, hash: Hash, ticket: Ticket) {
        if let Ok(handle) = self.leave(hash, ticket) {
            drop(self.give_back(&handle));
        }
    }
}
