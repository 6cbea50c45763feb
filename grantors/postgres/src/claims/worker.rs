//! The worker of a queue, and its requests for items.

use std::fmt;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use leasehold::claims::NextError;
use leasehold::{AcquireError, Holder, Lease};
use log::Level;
use tokio::task::{JoinHandle, unconstrained};
use tokio::time::Sleep;

use super::claim::{Claim, ERROR_FORMAT};
use super::deferral::Deferral;
use super::driver::{Handle, Step, Wish, Withdrawal, WorkerLoop};
use super::item::{Item, Outcome, Undecodable, storable};
use super::options::MAX_BATCH;
use super::payload::{Decode, decode_safely};
use super::reporter::Reporter;
use crate::limits::{MAX_HOLDER, check_text};
use crate::logging::log_at;

/// A worker of a queue: it claims items, one or several at a time, all of them for the same term. Made by
/// [`Claims::worker`](super::Claims::worker).
///
/// Clones are the same worker. To drop one ends nothing; [`end`](Self::end) does.
///
/// # Example
///
/// See [`claims`](crate::claims).
pub struct Worker<T: ?Sized = str> {
    holder: Holder<Item>,
    /// The name as it is stored.
    name: Arc<str>,
    pub(super) driver: Arc<Handle>,
    decode: Decode<T>,
    deferral: Arc<Deferral>,
    pub(super) reporter: Reporter,
    own_loop: Option<WorkerLoop>,
}

impl<T: ?Sized> Worker<T> {
    pub(super) fn new(
        holder: Holder<Item>,
        driver: Arc<Handle>,
        decode: Decode<T>,
        deferral: Arc<Deferral>,
    ) -> Self {
        // PostgreSQL cannot store NUL, and U+0001 marks the holder of a periodic item.
        let name = holder.name().replace(['\0', '\u{1}'], " ").into();
        let reporter = Reporter::default();
        let own_loop = Some(WorkerLoop::default());
        Self { name, holder, driver, decode, deferral, reporter, own_loop }
    }

    /// Makes each request independent of those that were dropped before it.
    pub(super) fn without_loops(self) -> Self {
        Self { own_loop: None, ..self }
    }

    /// Returns a request for the next item: await it, or [wait](Next::wait) for it. Items with the highest priority come
    /// first, and among them those that were ready first. If no item is ready, the request waits.
    ///
    /// # Cancel safety
    ///
    /// See [`Next`](Next#cancel-safety).
    pub fn next(&self) -> Next<T> {
        Next(self.next_batch(1))
    }

    /// Returns a request for up to `max` items, and for one at least. It waits until there is one, and then takes those that
    /// are ready.
    ///
    /// A batch ends at [`MAX_BATCH`] items, or once it holds 16 MiB. An item that has failed before is delivered alone, so
    /// that it cannot take others down with it again.
    ///
    /// Each item has a lease of its own, which the worker must renew, also while it works on another one.
    ///
    /// # Cancel safety
    ///
    /// See [`Next`](Next#cancel-safety).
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
    pub fn next_batch(&self, max: usize) -> NextBatch<T> {
        let (worker, max) = (self.name.clone(), max.clamp(1, MAX_BATCH));
        let wish = Wish {
            worker,
            reporter: self.reporter.clone(),
            own_loop: self.own_loop.clone(),
            max,
            waits: true,
            timeout: None,
            until_empty: false,
        };
        NextBatch {
            worker: self.clone(),
            wish,
            ticket: None,
            validated: None,
            timer: None,
            began: None,
            check: None,
        }
    }

    /// Ends the worker: its requests that wait fail, so do all later ones, and all its claims end. Their items go to other
    /// workers. As work was lost, an attempt is counted.
    pub fn end(&self) {
        self.holder.end();
        self.driver.interrupt();
    }

    /// Returns the worker's name. It is for people.
    #[must_use]
    pub fn name(&self) -> &str {
        self.holder.name()
    }

    /// Fails if the worker has ended, the queue is closed, or the name or the term is invalid.
    fn validate(&self) -> Result<(), NextError> {
        check_text("worker's name", &self.name, MAX_HOLDER)
            .map_err(|reason| NextError::Failed(reason.into()))?;
        let valid = self.lease(Item::placeholder()).map(drop);
        if valid == Err(NextError::Closed) && !self.driver.has_been_asked() {
            log_at!(
                Level::Warn,
                "queue {:?} was closed before any worker asked for an item: to process the remaining items and then \
                 stop, use `until_empty` instead of `close`",
                self.driver.space
            );
        }
        valid
    }

    /// Acquires the lease on a claimed item. Returns `None` if the claim is too close to its end.
    fn lease(&self, item: Item) -> Result<Option<Lease<Item>>, NextError> {
        // This never blocks: the grantor answers at once.
        match self.holder.acquire(item).if_free().wait() {
            Ok(lease) => Ok(Some(lease)),
            Err(AcquireError::Held { .. }) => Ok(None),
            Err(AcquireError::HolderEnded) => Err(NextError::WorkerEnded),
            Err(AcquireError::Closed) => Err(NextError::Closed),
            Err(error) => Err(NextError::Failed(error.to_string().into())),
        }
    }

    /// Returns the claim on an item. Gives the item back if it cannot be leased.
    fn claim(&self, item: Item) -> Option<Claim<T>> {
        let Ok(Some(lease)) = self.lease(item.clone()) else {
            // The next `validate` reports the error, if there is one.
            self.driver.give_back(item);
            return None;
        };
        let driver = self.driver.clone();
        Claim::new(lease, self.holder.clone(), self.name.clone(), driver, |item| self.decode(item))
    }

    /// Decodes an item, or returns how its claim ends instead.
    fn decode(&self, item: &Item) -> Result<Arc<T>, Outcome> {
        let content = item.content().get().expect("the driver delivers only loaded items");
        let (space, key) = (&self.driver.space, &content.key);
        decode_safely(self.decode, &content.value).map_err(|reason| {
            let reason = storable(&ERROR_FORMAT.describe(&reason));
            let lag = item.grant().lag();
            let Some((delay, is_first)) =
                self.deferral.delay(key, &content.value, lag, Instant::now())
            else {
                self.reporter.burial(space, key, item.grant().attempt, &reason);
                return Outcome::Buried(reason);
            };
            if is_first {
                log_at!(
                    Level::Warn,
                    "queue {space:?} leaves job {key:?} to other workers: {reason}"
                );
            }
            let (patience, reporter) = (self.deferral.patience, self.reporter.clone());
            Outcome::Deferred(delay, Arc::new(Undecodable { patience, reason, reporter }))
        })
    }
}

impl<T: ?Sized> Clone for Worker<T> {
    fn clone(&self) -> Self {
        let (holder, name, driver) = (self.holder.clone(), self.name.clone(), self.driver.clone());
        let (deferral, reporter) = (self.deferral.clone(), self.reporter.clone());
        let own_loop = self.own_loop.clone();
        Self { holder, name, driver, decode: self.decode, deferral, reporter, own_loop }
    }
}

impl<T: ?Sized> fmt::Debug for Worker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// A request for the next item: await it in a task, or [wait](Self::wait) for it in a thread. Made by [`Worker::next`].
///
/// # Cancel safety
///
/// Dropping a request loses no item and counts no attempt. If it has already been sent, the next request of this process
/// picks up its response. If none comes soon, the item gets its place in the queue back.
///
/// A claimed item waits for at most a fifth of the promise (2 s by default), even for a pinned request. So a `select!`
/// loop gets no item if another branch runs for longer than that at every turn. Spawn such work, or await the request alone.
///
/// A request within 2 s of a dropped one keeps its polling backoff, but restarts its [timeout](Self::timeout).
///
/// With [`until_empty`](Self::until_empty), a worker's requests count as one pinned request while each follows the previous
/// one's drop within 25 ms. After a longer pause, or on a new worker, [`Empty`](NextError::Empty) needs a new response. So keep
/// such a request alive for at least a round trip.
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct Next<T: ?Sized = str>(NextBatch<T>);

impl<T: ?Sized> Next<T> {
    /// Sets the longest time to wait, from the first poll on. Default: no limit. With zero the request does not wait for an
    /// item, except for the answer of the database, and gets none while this process [isolates a job](crate::claims#crashes).
    ///
    /// An item that was claimed in time is returned even by a later poll. It needs no runtime's timer.
    pub fn timeout(self, limit: Duration) -> Self {
        Self(self.0.timeout(limit))
    }

    /// Makes the request fail with [`NextError::Empty`] once no item is ready, delayed or claimed by any worker of any
    /// process. These do not count, and stay in the queue:
    ///
    /// - buried items;
    /// - items that wait for a retry after at least 6 of the default attempts have failed;
    /// - items that this worker [cannot decode](super::Claims::defer_undecodable).
    ///
    /// Leaving the last two kinds is logged.
    ///
    /// # Example
    ///
    /// ```no_run
    /// # async fn example(me: leasehold_postgres::claims::Worker) -> Result<(), Box<dyn std::error::Error>> {
    /// while let Ok(job) = me.next().until_empty().await {
    ///     println!("{}", job.item());
    ///     job.finish().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn until_empty(self) -> Self {
        Self(self.0.until_empty())
    }

    /// Parks the thread until there is an item.
    ///
    /// # Errors
    ///
    /// [`NextError`].
    pub fn wait(self) -> Result<Claim<T>, NextError> {
        pollster::block_on(self)
    }
}

impl<T: ?Sized> Future for Next<T> {
    type Output = Result<Claim<T>, NextError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map_ok(|mut batch| batch.remove(0))
    }
}

impl<T: ?Sized> fmt::Debug for Next<T> {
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
pub struct NextBatch<T: ?Sized = str> {
    worker: Worker<T>,
    wish: Wish,
    /// Identifies the request to the driver while it waits.
    ticket: Option<u64>,
    /// The driver's count of interrupts when the worker was last validated.
    validated: Option<u64>,
    timer: Option<Pin<Box<Sleep>>>,
    /// With `until_empty`: when it was first polled, or when the loop that it continues began.
    began: Option<Instant>,
    /// A check whether only undecodable items are left, without which a request that does not wait cannot end a batch.
    check: Option<JoinHandle<()>>,
}

impl<T: ?Sized> NextBatch<T> {
    /// Sets the longest time to wait for the first item, as [`Next::timeout`] does.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.wish.waits = !limit.is_zero();
        self.wish.timeout = self.wish.waits.then_some(limit);
        self
    }

    /// Makes the request fail once the queue is empty, as [`Next::until_empty`] does.
    pub fn until_empty(mut self) -> Self {
        self.wish.until_empty = true;
        self
    }

    /// Parks the thread until there is an item.
    ///
    /// # Errors
    ///
    /// [`NextError`].
    pub fn wait(self) -> Result<Vec<Claim<T>>, NextError> {
        pollster::block_on(self)
    }

    fn poll_claims(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Claim<T>>, NextError>> {
        let Self { worker, wish, ticket, validated, timer, began, check } = self;
        if wish.until_empty && began.is_none() {
            let own_loop = wish.own_loop.as_ref().filter(|_| wish.waits);
            *began = Some(own_loop.and_then(WorkerLoop::began).unwrap_or_else(Instant::now));
            *check = worker.deferral.check_again(&worker.driver).filter(|_| !wish.waits);
        }
        if let Some(running) = check {
            drop(ready!(pin!(unconstrained(running)).poll(cx)));
            *check = None;
        }
        while let Poll::Ready(step) = worker.driver.poll(wish, (ticket, validated), cx.waker())? {
            let Step::Lease(items) = step else {
                worker.validate()?;
                continue;
            };
            let claims: Vec<_> = items.into_iter().filter_map(|item| worker.claim(item)).collect();
            if !claims.is_empty() {
                return Poll::Ready(Ok(claims));
            }
            *validated = None;
            if wish.until_empty {
                worker.deferral.check_soon(&worker.driver);
            }
        }
        if began.is_some() && worker.deferral.drained_at() >= *began {
            return Poll::Ready(Err(NextError::Empty));
        }
        let Some(limit) = wish.timeout else { return Poll::Pending };
        let timer = timer.get_or_insert_with(|| Box::pin(worker.driver.sleep(limit)));
        pin!(unconstrained(timer)).poll(cx).map(|()| Err(NextError::TimedOut))
    }

    fn cancel(&mut self, why: Withdrawal) {
        if let Some(ticket) = self.ticket.take() {
            self.worker.driver.cancel(ticket, why);
        }
    }
}

impl<T: ?Sized> Future for NextBatch<T> {
    type Output = Result<Vec<Claim<T>>, NextError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let claims = self.poll_claims(cx);
        if claims.is_ready() {
            self.cancel(Withdrawal::Failed);
        }
        claims
    }
}

impl<T: ?Sized> Drop for NextBatch<T> {
    fn drop(&mut self) {
        self.cancel(Withdrawal::Dropped);
    }
}

impl<T: ?Sized> fmt::Debug for NextBatch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NextBatch").field("max", &self.wish.max).finish_non_exhaustive()
    }
}
