//! The worker of a queue, and its requests for items.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::{JoinAll, join_all};
use leasehold::claims::NextError;
use leasehold::{Acquire, AcquireError, Holder, Lease, Leases};

use super::claim::{Claim, Place};
use super::item::Item;
use crate::schema::Schema;

/// A worker of a queue: it claims items, one or several at a time, all of them for the same term. Made by
/// [`Claims::worker`](super::Claims::worker).
///
/// Clones are the same worker. To drop one ends nothing; [`end`](Self::end) does.
///
/// # Example
///
/// See [`claims`](crate::claims).
#[derive(Clone)]
pub struct Worker {
    holder: Holder<Item>,
    place: Place,
}

impl Worker {
    pub(super) fn new(
        leases: Leases<Item>,
        schema: Arc<Schema>,
        name: Arc<str>,
        term: Duration,
    ) -> Self {
        Self { holder: leases.holder(name, term), place: Place { _leases: leases, schema } }
    }

    /// Returns a request for the next item: await it, or [wait](Next::wait) for it. Items with the highest priority come
    /// first, and among them those that were ready first. If no item is ready, the request waits.
    pub fn next(&self) -> Next {
        Next { acquire: self.holder.acquire(Item::new()), place: self.place.clone() }
    }

    /// Returns a request for up to `max` items, and for one at least. It waits until there is one, and then takes those that
    /// are ready.
    ///
    /// Each item has a lease of its own, which the worker must renew, also while it works on another one.
    ///
    /// # Example
    ///
    /// ```no_run
    /// # async fn example(me: leasehold_postgres::claims::Worker) -> Result<(), Box<dyn std::error::Error>> {
    /// for row in me.next_batch(100).await? {
    ///     println!("{}: {}", row.key(), row.item());
    ///     row.finish(); // Sent, and not waited for: they leave together.
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn next_batch(&self, max: usize) -> NextBatch {
        NextBatch { first: self.next(), more: None, worker: self.clone(), max }
    }

    /// Ends the worker: its requests that wait fail, so do all later ones, and all its claims end. Their items go to other
    /// workers. As work was lost, an attempt is counted.
    pub fn end(&self) {
        self.holder.end();
    }

    /// Returns the worker's name. It is for people.
    #[must_use]
    pub fn name(&self) -> &str {
        self.holder.name()
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// A request for the next item: await it in a task, or [wait](Self::wait) for it in a thread. Made by [`Worker::next`].
///
/// # Cancel safety
///
/// A program may drop a request at any moment. If the database has given it an item by then, the item goes to the next
/// worker, and no attempt is counted.
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct Next {
    acquire: Acquire<Item>,
    place: Place,
}

impl Next {
    /// Sets the longest time to wait, from the first poll on. Default: no limit. With zero the request does not wait for an
    /// item, except for the answer of the database.
    ///
    /// It needs no runtime's timer.
    pub fn timeout(self, limit: Duration) -> Self {
        let acquire = self.acquire.timeout(limit);
        // With no time at all, it would not wait for an answer either.
        let acquire =
            if limit.is_zero() { acquire.timeout(Duration::MAX).if_free() } else { acquire };
        Self { acquire, ..self }
    }

    /// Parks the thread until there is an item.
    ///
    /// # Errors
    ///
    /// [`NextError`].
    pub fn wait(self) -> Result<Claim, NextError> {
        claimed(self.acquire.wait(), &self.place)
    }
}

fn claimed(lease: Result<Lease<Item>, AcquireError>, place: &Place) -> Result<Claim, NextError> {
    match lease {
        Ok(lease) => Ok(Claim::new(lease, place.clone())),
        Err(AcquireError::Held { .. } | AcquireError::TimedOut) => Err(NextError::TimedOut),
        Err(AcquireError::HolderEnded) => Err(NextError::WorkerEnded),
        Err(AcquireError::Closed) => Err(NextError::Closed),
        Err(error) => Err(NextError::Failed(error.to_string().into())),
    }
}

impl Future for Next {
    type Output = Result<Claim, NextError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let lease = ready!(Pin::new(&mut self.acquire).poll(cx));
        Poll::Ready(claimed(lease, &self.place))
    }
}

impl fmt::Debug for Next {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}

/// A request for several items: it waits until there is one, and then takes those that are ready, up to a limit. Made by
/// [`Worker::next_batch`].
///
/// # Cancel safety
///
/// As that of [`Next`].
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct NextBatch {
    first: Next,
    /// The first item, and the requests for the others.
    more: Option<(Claim, JoinAll<Next>)>,
    worker: Worker,
    max: usize,
}

impl NextBatch {
    /// Sets the longest time to wait for the first item, as [`Next::timeout`] does.
    pub fn timeout(self, limit: Duration) -> Self {
        Self { first: self.first.timeout(limit), ..self }
    }

    /// Parks the thread until there is an item.
    ///
    /// # Errors
    ///
    /// [`NextError`].
    pub fn wait(self) -> Result<Vec<Claim>, NextError> {
        pollster::block_on(self)
    }
}

impl Future for NextBatch {
    type Output = Result<Vec<Claim>, NextError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        if this.more.is_none() {
            let first = ready!(Pin::new(&mut this.first).poll(cx))?;
            // They leave in one message. Those that get nothing do not wait.
            let more = (1..this.max).map(|_| this.worker.next().timeout(Duration::ZERO));
            this.more = Some((first, join_all(more)));
        }
        let (_, more) = this.more.as_mut().expect("just made");
        let more = ready!(Pin::new(more).poll(cx));
        let first = this.more.take().map(|(first, _)| first);
        // An error comes again with the next request.
        Poll::Ready(Ok(first.into_iter().chain(more.into_iter().flatten()).collect()))
    }
}

impl fmt::Debug for NextBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NextBatch").field("max", &self.max).finish_non_exhaustive()
    }
}
