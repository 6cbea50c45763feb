//! A worker's request for an item:
//!
//! 1. [`State::ask`] reserves the next ready item for the worker. If there is none, the worker draws a ticket and
//!    waits.
//! 2. The worker gets the lease of the item: nearly always under the same lock, and otherwise in
//!    [`claim_held`](Next::claim_held).
//! 3. The [`Claim`] has both. If anything fails on the way, the drop of its [`Hold`] gives the item back.

use core::fmt;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::thread;

use super::claim::{Claim, Hold};
use super::claimed::Asker;
use super::entry::{Outcome, Reserved};
use super::line::Place;
use super::shared::WorkerState;
use super::state::{NoItem, State};
use crate::id::Token;
use crate::jobs::next_error::NextError;
use crate::key::Key;
use crate::leases::{AcquireError, Lease};
use crate::sync::block_on::block_until;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::Ordering;
use crate::timers::Timeout;

impl<K: Key, T> WorkerState<K, T> {
    /// Returns what the state needs to know of this worker.
    fn asker(&self) -> Asker {
        // Relaxed: it is read and written under the lock of the queue.
        let is_ended = self.is_ended.load(Ordering::Relaxed);
        let is_panicking = thread::panicking();
        Asker {
            worker: self.number,
            term: self.term_ticks,
            is_ended,
            is_panicking,
            is_runner: self.is_runner,
        }
    }
}

/// Why a worker did not get the lease of an item that was reserved for it.
enum NotLeased {
    /// The item cannot be claimed now. The worker asks for another one.
    Item(Outcome),
    /// The worker gets no item.
    Worker(NextError),
}

impl<K: Key, T> Hold<K, T> {
    /// Acquires the lease of the item.
    fn lease(&self, token: Token) -> Result<Lease<K>, NotLeased> {
        let (worker, term) = (&*self.worker, self.item.options.term);
        let own = term.map(|term| worker.shared.leases.job_holder(worker.name.clone(), term));
        let lease = own.as_ref().unwrap_or(&worker.holder).claim(&self.item.key, token);
        let lease = lease.map_err(|error| match error {
            // Another user of these leases has it.
            AcquireError::Held { .. } => {
                NotLeased::Item(Outcome::KeyHeld(term.unwrap_or(worker.term) / 8))
            }
            AcquireError::HolderEnded => NotLeased::Worker(NextError::WorkerEnded),
            AcquireError::Closed => NotLeased::Worker(NextError::Closed),
            error => NotLeased::Worker(NextError::Failed(error.to_string().into())),
        })?;
        let mut known = Some(lease.watch());
        let is_current = worker
            .shared
            .change(|state| !worker.asker().is_ended && state.confirm(self.id, &mut known));
        // If it is not, the worker came too late, or was ended.
        if is_current { Ok(lease) } else { Err(NotLeased::Item(Outcome::NotClaimed)) }
    }
}

/// A request for the next item: await it in a task, or [wait](Self::wait) for it in a thread. Created by
/// [`Worker::next`](super::Worker::next).
///
/// Waiting threads and tasks share one FIFO queue. While items are ready, an awaited request
/// may yield to the executor once, unless its timeout is zero.
///
/// # Cancel safety
///
/// You can drop a request at any time. An item reserved for it goes to the next worker, and no attempt is counted.
///
/// During a backlog, up to every second request yields before it claims an item. So a biased `select!` over two queues
/// can serve the second while the first has ready items. Use one queue with [priorities](super::PushOptions::priority) instead.
///
/// # Panics
///
/// Panics if polled after it has completed.
///
/// # Example
///
/// ```
/// use leasehold::claims::{Claims, NextError};
/// use std::time::Duration;
///
/// let jobs = Claims::<String, ()>::new();
/// let me = jobs.worker("worker 7", Duration::from_secs(30));
/// let none = me.next().timeout(Duration::from_millis(5)).wait();
/// assert_eq!(none.unwrap_err(), NextError::TimedOut);
/// ```
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct Next<K: Key, T> {
    /// `None`: the claim has it, and the request is over.
    worker: Option<Arc<WorkerState<K, T>>>,
    /// The place in the line of requests that wait.
    ticket: Option<u64>,
    timeout: Timeout,
    until_empty: bool,
    has_yielded: bool,
}

const OVER: &str = "a request was polled after it was ready";

impl<K: Key, T> Next<K, T> {
    pub(super) fn new(worker: Arc<WorkerState<K, T>>) -> Self {
        Self {
            worker: Some(worker),
            ticket: None,
            timeout: Timeout::default(),
            until_empty: false,
            has_yielded: false,
        }
    }

    fn worker(&self) -> &Arc<WorkerState<K, T>> {
        self.worker.as_ref().expect(OVER)
    }

    /// Sets the timeout, counted from the first poll. Default: no limit. With zero, the request does not wait.
    ///
    /// An item that was reserved in time is returned even by a later poll. No runtime timer is needed.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Makes the request fail with [`NextError::Empty`] once no item is ready, delayed or claimed. Buried items do not
    /// count, and the queue stays open.
    ///
    /// A claimed item may come back, so the request waits for all claims, including this worker's own. It also waits
    /// for retries, but as a [batch](crate::docs::claims#failures-and-retries) it buries the items that have failed six
    /// times or more, with their groups, once nothing else is left.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::claims::Claims;
    /// use std::time::Duration;
    ///
    /// let jobs = Claims::new();
    /// jobs.push("report", ())?;
    /// let me = jobs.worker("worker 7", Duration::from_secs(30));
    /// while let Ok(job) = me.next().until_empty().wait() {
    ///     job.finish()?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn until_empty(mut self) -> Self {
        self.until_empty = true;
        self
    }

    /// Keeps the request from yielding during a backlog, for a caller that polls it on a thread of its own.
    pub(super) fn without_yielding(mut self) -> Self {
        self.has_yielded = true;
        self
    }

    /// Blocks the thread until it has claimed an item.
    ///
    /// # Errors
    ///
    /// [`NextError`] if the timeout elapses, the queue is closed and empty, the worker was ended, or no item can ever
    /// be claimed.
    pub fn wait(mut self) -> Result<Claim<K, T>, NextError> {
        if let Some(done) = self.begin(|_| true) {
            return done;
        }
        let until = self.timeout.take_deadline();
        block_until(pin!(&mut self), until).unwrap_or_else(|| self.give_up())
    }

    /// Asks for an item, and does not wait. `None`: there is none, and the request may wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn begin(
        &mut self,
        may_ask: impl FnMut(&mut State<K, T>) -> bool,
    ) -> Option<Result<Claim<K, T>, NextError>> {
        if self.ticket.is_some() || self.timeout.is_running() {
            return None;
        }
        match self.ask(&mut None, may_ask) {
            Poll::Ready(done) => Some(done),
            Poll::Pending if self.timeout.is_zero() => Some(Err(NextError::TimedOut)),
            Poll::Pending => None,
        }
    }

    /// Asks for an item. With a waker, the request waits in line if there is none. `may_ask` runs first under the same
    /// lock, and leaves the request pending by returning `false`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask(
        &mut self,
        waker: &mut Option<Waker>,
        mut may_ask: impl FnMut(&mut State<K, T>) -> bool,
    ) -> Poll<Result<Claim<K, T>, NextError>> {
        loop {
            // The ticket may change, so this is not `self.worker()`.
            let worker = self.worker.as_ref().expect(OVER);
            let mut state = worker.shared.lock_now();
            if !may_ask(&mut state) {
                worker.shared.unlock(state);
                return Poll::Pending;
            }
            let no_item = match state.ask(worker.asker(), self.until_empty, &mut self.ticket, waker)
            {
                Ok((id, number)) => {
                    let reserved = state.reserved(id, number, Some(&worker.holder));
                    worker.shared.unlock(state);
                    match self.claim(reserved) {
                        Some(done) => return Poll::Ready(done),
                        None => continue,
                    }
                }
                Err(no_item) => no_item,
            };
            worker.shared.unlock(state);
            match no_item {
                NoItem::ClaimDue => worker.shared.end_lost_claims(),
                NoItem::AskAgain => {}
                NoItem::NotReady => return Poll::Pending,
                NoItem::Empty => return Poll::Ready(Err(NextError::Empty)),
                NoItem::Closed => return Poll::Ready(Err(NextError::Closed)),
                NoItem::WorkerEnded => return Poll::Ready(Err(NextError::WorkerEnded)),
            }
        }
    }

    /// Claims an item that was reserved for this request. `None`: it cannot be claimed now.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn claim(&mut self, reserved: Reserved<K, T>) -> Option<Result<Claim<K, T>, NextError>> {
        let worker = self.worker.take().expect(OVER);
        // If anything fails or panics from here on, the item goes back.
        let Reserved { id, item, failures, token, lease } = reserved;
        let hold = Hold { worker, id, item, failures };
        match lease {
            Some(lease) => Some(Ok(Claim::new(lease, hold))),
            None => self.claim_held(hold, token),
        }
    }

    /// Acquires the lease of an item that was reserved without it, and claims the item. `None`: it cannot be claimed
    /// now.
    #[cold]
    fn claim_held(
        &mut self,
        mut hold: Hold<K, T>,
        token: Token,
    ) -> Option<Result<Claim<K, T>, NextError>> {
        match hold.lease(token) {
            Ok(lease) => Some(Ok(Claim::new(lease, hold))),
            Err(NotLeased::Worker(error)) => Some(Err(error)),
            Err(NotLeased::Item(outcome)) => {
                hold.give_back(outcome);
                self.worker = Some(hold.worker.clone());
                None
            }
        }
    }

    /// Leaves the wait queue after a timeout. Returns the item, if one was reserved meanwhile.
    fn give_up(&mut self) -> Result<Claim<K, T>, NextError> {
        let claimed = self.leave().and_then(|reserved| self.claim(reserved));
        claimed.unwrap_or(Err(NextError::TimedOut))
    }

    /// Leaves the wait queue. Returns the item that was reserved for this request by then.
    fn leave(&mut self) -> Option<Reserved<K, T>> {
        let ticket = self.ticket.take()?;
        self.worker().shared.change(|state| state.leave(ticket)).ok()
    }

    /// Stops waiting, and gives back the item that was reserved meanwhile.
    #[cold]
    fn cancel(&mut self) {
        if let Some(Reserved { id, item, .. }) = self.leave() {
            // Drop this while the queue still has the item. A rerun may replace it below, and this may be the sweeper.
            drop(item);
            let given_back = |state: &mut State<K, T>| state.end(id, Outcome::NotClaimed);
            drop(self.worker().shared.change_now(given_back));
        }
    }
}

// Nothing in it is pinned.
impl<K: Key, T> Unpin for Next<K, T> {}

impl<K: Key, T> Future for Next<K, T> {
    type Output = Result<Claim<K, T>, NextError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let (may_yield, mut yields) = (!this.has_yielded && !this.timeout.is_zero(), false);
        let begun = this.begin(|state| {
            yields = may_yield && state.consume_budget().is_pending();
            !yields
        });
        if let Some(done) = begun {
            return Poll::Ready(done);
        }
        if yields {
            this.has_yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        // A delay and the end of a claim are noticed by the thread that looks after leases.
        if let Err(error) = this.worker().shared.leases.start_sweeper() {
            return Poll::Ready(Err(NextError::Failed(error.to_string().into())));
        }
        if let Poll::Ready(done) = this.ask(&mut Some(cx.waker().clone()), |_| true) {
            return Poll::Ready(done);
        }
        let shared = &this.worker.as_ref().expect(OVER).shared;
        let withdrawal = || Some(shared.withdrawal(Place::Worker(this.ticket?)));
        this.timeout.poll_queued(shared.leases.timebase(), cx, withdrawal).map(|()| this.give_up())
    }
}

impl<K: Key, T> Drop for Next<K, T> {
    #[inline]
    fn drop(&mut self) {
        if self.ticket.is_some() {
            self.cancel();
        }
    }
}

impl<K: Key, T> fmt::Debug for Next<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let worker = self.worker.as_ref().map(|worker| &worker.name);
        f.debug_struct("Next").field("worker", &worker).finish_non_exhaustive()
    }
}

/// A request for a batch of items. It waits for the first, then adds those that are ready, up to a limit. Created by
/// [`Worker::next_batch`](super::Worker::next_batch).
///
/// # Cancel safety
///
/// You can drop a request at any time. Items reserved for it go to the next worker, and no attempt is counted.
/// Like [`Next`](Next#cancel-safety), it can yield while items are ready.
///
/// # Panics
///
/// Panics if polled after it has completed.
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct NextBatch<K: Key, T> {
    first: Next<K, T>,
    worker: Arc<WorkerState<K, T>>,
    max: usize,
}

impl<K: Key, T> NextBatch<K, T> {
    pub(super) fn new(worker: Arc<WorkerState<K, T>>, max: usize) -> Self {
        Self { first: Next::new(worker.clone()), worker, max }
    }

    /// Sets the longest time to wait for the first item, as [`Next::timeout`] does.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.first = self.first.timeout(limit);
        self
    }

    /// Makes the request fail once the queue is empty, as [`Next::until_empty`] does.
    pub fn until_empty(mut self) -> Self {
        self.first = self.first.until_empty();
        self
    }

    /// Blocks the thread until there is an item, and returns it with the others that are ready.
    ///
    /// # Errors
    ///
    /// Fails like [`Next::wait`].
    pub fn wait(self) -> Result<Vec<Claim<K, T>>, NextError> {
        let Self { first, worker, max } = self;
        first.wait().map(|first| and_more(&worker, first, max))
    }
}

/// Claims more items, as long as some are ready that may share a batch.
fn and_more<K: Key, T>(
    worker: &Arc<WorkerState<K, T>>,
    first: Claim<K, T>,
    max: usize,
) -> Vec<Claim<K, T>> {
    let mut claims = vec![first];
    while claims.len() < max {
        // An error comes again with the next request.
        let next =
            Next::new(worker.clone()).ask(&mut None, |state| state.may_join_batch(claims[0].id()));
        let Poll::Ready(Ok(claim)) = next else { break };
        claims.push(claim);
    }
    if claims.len() > 1 {
        worker.shared.change(|state| state.mark_batch(claims.iter().map(Claim::id)));
    }
    claims
}

impl<K: Key, T> Future for NextBatch<K, T> {
    type Output = Result<Vec<Claim<K, T>>, NextError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let first = Pin::new(&mut this.first).poll(cx);
        first.map_ok(|first| and_more(&this.worker, first, this.max))
    }
}

impl<K: Key, T> fmt::Debug for NextBatch<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NextBatch")
            .field("worker", &self.worker.name)
            .field("max", &self.max)
            .finish_non_exhaustive()
    }
}
