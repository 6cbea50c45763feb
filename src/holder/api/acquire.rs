//! A request for a lease, from its first poll to the grant:
//!
//! 1. [`acquire::start`] grants a free key. Most requests end here.
//! 2. A thread that finds its key held [waits outside the queue](Acquire::wait_for) for a moment.
//! 3. [`resume`](Acquire::resume) queues the request behind a short lease. Otherwise it leaves it to the backend.
//! 4. [`poll_turn`](Acquire::poll_turn) asks the backend, which grants, queues or rejects the request. Later polls check
//!    whether it is the request's turn, and make a [`Lease`] of the grant.
//!
//! If the future is dropped on the way, it leaves the queue, and what it was granted goes to the next request.

use core::fmt;
use core::future::Future;
use core::mem::{self, ManuallyDrop};
use core::ops::ControlFlow;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::keyed_lock::LockLease;
use super::lease::Lease;
use crate::engine::first_try::FirstTry;
use crate::grantor::Payload;
use crate::holder::common::error::{AcquireError, Cause};
use crate::holder::fast_path::acquire::{self, Blocked, Start};
use crate::holder::fast_path::contention::{self, NotQueued};
use crate::holder::fast_path::waiter;
use crate::holder::index::queue::NEVER;
use crate::holder::state::grant::{Grant, Place};
use crate::holder::state::seam::{Options, Turn};
use crate::holder::state::tenure::record;
#[cfg(feature = "tracing")]
use crate::holder::state::tenure::trace;
use crate::holder::state::{HolderState, Tenure};
use crate::store::key::Key;
use crate::sync::convoy::{Spin, block_for_lease, relax};
use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::time::Timeout;
use crate::waiting::queues::MaxWaiters;

/// A request for a lease: await it in a task, or [wait](Self::wait) for it in a thread. Created by
/// [`Holder::acquire`](crate::Holder::acquire).
///
/// Requests for one resource wait in one FIFO queue, from threads and tasks alike, and no request passes a queued one. A
/// task queues when it is first polled. A thread spins briefly first, unless it asks for [`strict_fifo`](Self::strict_fifo).
///
/// Leases are not reentrant: a holder that requests a key which it already holds waits until its own lease ends.
///
/// # Cancel safety
///
/// You can drop a request at any time. It leaves the queue, and a lease that it was just granted passes to the next
/// waiter.
///
/// # Panics
///
/// Panics if polled after it has completed.
///
/// # Example
///
/// ```
/// use leasehold::{AcquireError, Leases};
/// use std::time::Duration;
///
/// let leases = Leases::new();
/// let (ann, bob) = (leases.holder("ann", Duration::from_secs(5)), leases.holder("bob", Duration::from_secs(5)));
/// let lease = ann.acquire("report").wait()?;
/// let late = bob.acquire("report").timeout(Duration::from_millis(5)).wait();
/// assert_eq!(late.unwrap_err(), AcquireError::TimedOut);
/// # drop(lease);
/// # Ok::<(), AcquireError>(())
/// ```
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct Acquire<K: Key = String> {
    /// The holder and the key, until the first poll.
    unsent: Option<(Arc<HolderState<K>>, K)>,
    /// The request from then on, until it is ready.
    sent: Option<Tenure<K>>,
    timeout: Timeout,
    value: Option<Payload>,
    max_waiters: MaxWaiters,
    queues: bool,
    takes_over: bool,
    spins: bool,
}

/// How often a request that finds its key held, and then finds no lease on it, starts again before it uses the table.
const RETRIES: u32 = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 1 } else { 8 };

type Granted<K> = Result<Lease<K>, AcquireError>;

impl<K: Key> Acquire<K> {
    #[inline]
    pub(in crate::holder) fn new(holder: Arc<HolderState<K>>, key: K, takes_over: bool) -> Self {
        let unsent = Some((holder, key));
        Self {
            unsent,
            sent: None,
            timeout: Timeout::default(),
            value: None,
            max_waiters: MaxWaiters::UNBOUNDED,
            queues: true,
            takes_over,
            spins: !takes_over,
        }
    }

    /// Continues a request with a [role](crate::holder::common::role::Role) after its first attempt.
    pub(in crate::holder) fn after(
        tenure: Tenure<K>,
        tried: FirstTry,
    ) -> ControlFlow<Granted<K>, Self> {
        let mut request = Self {
            unsent: None,
            sent: None,
            timeout: Timeout::default(),
            value: None,
            max_waiters: MaxWaiters::UNBOUNDED,
            queues: true,
            takes_over: false,
            spins: false,
        };
        request
            .resume_tried(tenure, tried)
            .map_or(ControlFlow::Continue(request), ControlFlow::Break)
    }

    /// Sets the timeout, counted from the first poll. Default: no limit.
    ///
    /// With zero, the request never queues. If the grant races with the timeout, the lease is returned. No runtime
    /// timer is needed: an awaited request uses the clock of the leases, and [`wait`](Self::wait) uses the system
    /// clock.
    ///
    /// # Example
    ///
    /// See [`Acquire`].
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Makes the request fail with [`AcquireError::Held`] if the resource is held, instead of waiting.
    ///
    /// On in-process leases, `.if_free().wait()` never parks the thread, so async code may call it too. On a [remote
    /// backend](crate::Leases::on) it waits for the response, so await the request instead.
    ///
    /// # Example
    ///
    /// A node either becomes the leader for a key, or redirects to the node that is:
    ///
    /// ```
    /// use leasehold::{AcquireError, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::<u64>::default();
    /// let (one, two) = (leases.holder("node 1", Duration::from_secs(5)), leases.holder("node 2", Duration::from_secs(5)));
    /// let lead = one.acquire(7).if_free().wait()?;
    /// match two.acquire(7).if_free().wait() {
    ///     Err(AcquireError::Held { by: Some(node) }) => assert_eq!(&*node, "node 1"),
    ///     other => panic!("{other:?}"),
    /// }
    /// # drop(lead);
    /// # Ok::<(), AcquireError>(())
    /// ```
    pub fn if_free(mut self) -> Self {
        self.queues = false;
        self
    }

    /// Makes the request fail immediately with [`AcquireError::QueueFull`] if it would have to queue behind `limit` or
    /// more waiters (default: no limit).
    ///
    /// All waiters for the key count, whatever their own limits. The current holder does not. A
    /// [remote](crate::Leases::on) backend rejects the request with [`AcquireError::Failed`].
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{AcquireError, Leases};
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let me = Leases::new().holder("server", Duration::from_secs(5));
    /// let request = async || {
    ///     let _lease = me.acquire("report").max_waiters(1).await?;
    ///     Ok(tokio::task::yield_now().await)
    /// };
    /// let (holds, waits, rejected) = tokio::join!(request(), request(), request());
    /// assert_eq!([holds, waits, rejected], [Ok(()), Ok(()), Err(AcquireError::QueueFull)]);
    /// # }
    /// ```
    #[doc(alias("load shedding", "bounded queue", "mailbox"))]
    pub fn max_waiters(self, limit: usize) -> Self {
        self.bounded(MaxWaiters::new(limit))
    }

    pub(in crate::holder) fn bounded(mut self, max_waiters: MaxWaiters) -> Self {
        self.max_waiters = max_waiters;
        self
    }

    /// Makes [`wait`](Self::wait) queue at once, so that threads are served in the exact order of their calls.
    ///
    /// By default, a thread that finds its key held spins and yields before it queues. That takes at most 200 µs,
    /// or longer if the thread is descheduled, and later requests can overtake it meanwhile. The spinning prevents a lock
    /// convoy: with more threads than CPUs on one key, strict FIFO costs a context switch per lease.
    ///
    /// Tasks, and requests with [`max_waiters`](Self::max_waiters), always queue at once.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let me = Leases::new().holder("ann", Duration::from_secs(5));
    /// let ticket = me.acquire("printer").strict_fifo().wait()?;
    /// assert!(ticket.check().is_ok());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[doc(alias = "fair")]
    pub fn strict_fifo(mut self) -> Self {
        self.spins = false;
        self
    }

    /// Sets the value that a remote grantor stores with the grant. Only for remote leases: the in-process fast path of
    /// `wait` would leak it.
    pub(crate) fn with_value(mut self, value: Payload) -> Self {
        self.value = Some(value);
        self
    }

    /// Blocks the thread until the lease is granted.
    ///
    /// If the key is held, the thread spins and yields for at most 200 µs before it queues and parks. See
    /// [`strict_fifo`](Self::strict_fifo).
    ///
    /// Do not call this in an async task: it blocks the runtime's thread, and the task that would release the lease may
    /// need that thread. Await the request there. A rayon job has the same problem if it holds a lease across a `join`.
    /// See the [pitfalls](crate::docs::mistakes).
    ///
    /// # Errors
    ///
    /// - [`TimedOut`](AcquireError::TimedOut), [`HolderEnded`](AcquireError::HolderEnded) or
    ///   [`Closed`](AcquireError::Closed): the wait ended without a grant.
    /// - [`Held`](AcquireError::Held) or [`Unreachable`](AcquireError::Unreachable): only for requests that do not
    ///   wait.
    /// - [`QueueFull`](AcquireError::QueueFull): only with [`max_waiters`](Self::max_waiters).
    /// - [`Failed`](AcquireError::Failed): the request can never be granted. The message says why.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let lease = Leases::new().holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
    /// assert!(lease.check().is_ok());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(self) -> Granted<K> {
        self.wait_as::<false>()
    }

    /// Like [`wait`](Self::wait), for the private holder of a keyed lock.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn wait_for_lock(self) -> Result<LockLease<K>, AcquireError> {
        self.wait_as::<true>().map(LockLease::new)
    }

    /// Like [`poll`](Self::poll), for the same.
    #[inline]
    pub(crate) fn poll_for_lock(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<LockLease<K>, AcquireError>> {
        self.get_mut().poll_as::<true>(cx).map_ok(LockLease::new)
    }

    #[inline(always)]
    fn poll_as<const IS_LOCK: bool>(&mut self, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        if let Some((holder, key)) = self.unsent.take() {
            let poll = match acquire::start::<K, IS_LOCK>(holder, key) {
                Ok(held) => return Poll::Ready(Ok(Lease::new(held))),
                Err(Start::Blocked(blocked)) => self.queue(blocked, cx.waker(), 0),
                Err(start) => self.resume(start, cx.waker()),
            };
            if let Some(poll) = poll {
                return poll;
            }
        }
        self.poll_sent(cx)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wait_as<const IS_LOCK: bool>(self) -> Granted<K> {
        // Neither a destructor nor a slow path gets its address, so the request stays in registers. One that was never
        // polled owns only its holder and key.
        let mut this = ManuallyDrop::new(self);
        let Some((holder, key)) = this.unsent.take() else { return this.take_rest().park() };
        match acquire::start::<K, IS_LOCK>(holder, key) {
            Ok(held) => Ok(Lease::new(held)),
            Err(Start::Unadmitted(tenure)) => admit(tenure),
            Err(start) => this.take_rest().wait_for(start),
        }
    }

    /// Continues a thread's request. Waits outside the queue first, so that the queue can drain: see [`Spin`].
    #[inline(never)]
    fn wait_for(&mut self, mut start: Start<K>) -> Granted<K> {
        let spins = self.spins && self.may_queue() && self.max_waiters == MaxWaiters::UNBOUNDED;
        let mut spin = Spin::new(self.timeout.limit);
        let done = loop {
            let again = match start {
                Start::Blocked(blocked) if blocked.needs_table() => blocked.send(),
                Start::Blocked(blocked)
                    if spins && contention::spin_until_free(&blocked, &mut spin) =>
                {
                    blocked.retry()
                }
                Start::Tried(tenure, FirstTry::Busy) if spins && spin.pause() => {
                    acquire::retry_in_table(tenure)
                }
                // Queueing needs the waker of `park`.
                Start::Blocked(blocked) if self.may_queue() => {
                    self.unsent = Some(blocked.into_parts());
                    break None;
                }
                start => break self.resume(start, Waker::noop()),
            };
            match again {
                Ok(held) => return Ok(Lease::new(held)),
                Err(again) => start = again,
            }
        };
        if let Some(Poll::Ready(done)) = done {
            return done;
        }
        // Never zero: such a request would not queue.
        let rest =
            |limit: Duration| limit.saturating_sub(spin.elapsed()).max(Duration::from_nanos(1));
        self.timeout.limit = self.timeout.limit.map(|it| if it.is_zero() { it } else { rest(it) });
        self.park()
    }

    /// Moves everything except `unsent` into a new request.
    #[inline(always)]
    fn take_rest(&mut self) -> Self {
        let timeout = mem::take(&mut self.timeout);
        let value = self.value.take();
        Self { unsent: None, sent: self.sent.take(), timeout, value, ..*self }
    }

    #[cold]
    fn park(&mut self) -> Granted<K> {
        if !self.may_queue() {
            // An in-process backend responds at once, so the thread needs no waker.
            if let Poll::Ready(done) = self.poll_turn(&mut Context::from_waker(Waker::noop())) {
                return done;
            }
        }
        // A single attempt ends with the backend's response.
        let until = if self.timeout.is_zero() { None } else { self.timeout.take_deadline() };
        block_for_lease(Pin::new(&mut *self), until).unwrap_or_else(|| self.give_up())
    }

    /// Continues a request that the fast path has not completed. `None`: it is sent, and the backend must be asked.
    #[inline(never)]
    fn resume(&mut self, start: Start<K>, waker: &Waker) -> Option<Poll<Granted<K>>> {
        match start {
            Start::Blocked(blocked) => self.queue(blocked, waker, 0),
            Start::Tried(tenure, tried) => self.resume_tried(tenure, tried).map(Poll::Ready),
            Start::Unadmitted(tenure) => Some(Poll::Ready(admit(tenure))),
        }
    }

    /// Queues a request behind a short lease. Returns as [`resume`](Self::resume) does.
    #[inline(never)]
    fn queue(
        &mut self,
        blocked: Blocked<K>,
        waker: &Waker,
        tries: u32,
    ) -> Option<Poll<Granted<K>>> {
        // The queue's timer wakes the task, so a wait that is not polled in between needs no timer of its own.
        let timeout = self.timeout.start(blocked.leases().rate, || blocked.now).unwrap_or(NEVER);
        if self.takes_over {
            return self.start_over(blocked, NotQueued::NoRoom, waker, tries);
        }
        match contention::queue(blocked, self.options(), timeout, waker) {
            Ok(tenure) => Some(self.admit_queued(tenure)),
            Err((blocked, why)) => self.start_over(blocked, why, waker, tries),
        }
    }

    /// Continues a request that has not queued behind a short lease.
    #[inline(never)]
    fn start_over(
        &mut self,
        blocked: Blocked<K>,
        why: NotQueued,
        waker: &Waker,
        tries: u32,
    ) -> Option<Poll<Granted<K>>> {
        let again = match why {
            NotQueued::Held(by) => {
                return Some(Poll::Ready(self.reject(AcquireError::Held { by: Some(by) })));
            }
            NotQueued::Full => return Some(Poll::Ready(Err(AcquireError::QueueFull))),
            NotQueued::NoOccupant if tries < RETRIES => {
                relax(tries);
                blocked.retry()
            }
            NotQueued::NoOccupant | NotQueued::NoRoom => blocked.send(),
        };
        match again {
            Ok(held) => Some(Poll::Ready(Ok(Lease::new(held)))),
            Err(Start::Blocked(blocked)) => self.queue(blocked, waker, tries + 1),
            Err(start) => self.resume(start, waker),
        }
    }

    /// Continues a request that has just queued behind a short lease.
    #[inline(always)]
    fn admit_queued(&mut self, tenure: Tenure<K>) -> Poll<Granted<K>> {
        let tenure = &*self.sent.insert(tenure);
        if let Err(error) = tenure.admit() {
            return Poll::Ready(self.fail(error));
        }
        if tenure.holder.leases.flags.is_recorded() {
            record::wait(tenure);
        }
        #[cfg(feature = "tracing")]
        trace::deadlock(tenure);
        Poll::Pending
    }

    /// Continues a request after the first attempt of its backend. `None`: the backend must be asked.
    #[inline(never)]
    fn resume_tried(&mut self, tenure: Tenure<K>, tried: FirstTry) -> Option<Granted<K>> {
        let tenure = &*self.sent.insert(tenure);
        match tried {
            // SAFETY: the attempt has stored the lease.
            FirstTry::Granted => Some(unsafe { self.hold_stored() }),
            FirstTry::Busy => None,
            FirstTry::Skipped => {
                let admitted = tenure.holder.leases.start_sweeper().and_then(|()| tenure.admit());
                admitted.err().map(|error| self.fail(error))
            }
        }
    }

    /// Returns the request. Panics if it was polled after it was ready.
    #[inline(always)]
    fn sent(&self) -> &Tenure<K> {
        self.sent.as_ref().expect("a request was polled after it was ready")
    }

    /// Makes a lease of a grant.
    #[inline(always)]
    fn hold(&mut self, lease: Grant) -> Granted<K> {
        // SAFETY: a request gets a grant only before it queues, or after it has taken back its place.
        unsafe {
            self.sent().store(lease);
            self.hold_stored()
        }
    }

    /// # Safety
    ///
    /// The lease was just stored in the tenure.
    #[inline(always)]
    unsafe fn hold_stored(&mut self) -> Granted<K> {
        // SAFETY: by the contract.
        let Some(is_reported) = (unsafe { self.sent().hold() }) else {
            return self.fail(AcquireError::HolderEnded);
        };
        let tenure = self.sent.take().expect("it was granted to this request");
        // First: the report clones the key, and if that panics, the lease is released.
        let lease = Lease::new(tenure);
        if is_reported {
            lease.tenure().report_grant();
        }
        Ok(lease)
    }

    /// Makes a lease of a grant for which the request has waited, and renews it for a whole term from now. `None`: it
    /// was granted too long ago, and the request must ask again.
    #[inline(always)]
    fn hold_late(&mut self, lease: Grant) -> Option<Granted<K>> {
        let holder = &self.sent().holder;
        if holder.keeper().renewable_for(&lease) >= holder.terms.enough {
            return Some(self.hold(lease));
        }
        if holder.keeper().check(&lease, holder.terms.margin).is_err() {
            holder.keeper().release(&lease);
            return None;
        }
        let mut done = self.hold(lease);
        if let Ok(lease) = &mut done {
            // A whole term from now. If the lease is over already, the work learns of it with its first renewal.
            let _ = lease.renew();
        }
        Some(done)
    }

    /// Makes a lease of a grant that the backend has published.
    #[inline(always)]
    fn take_held(&mut self, is_fresh: bool) -> Lease<K> {
        let mut lease = Lease::new(self.sent.take().expect("it was granted to this request"));
        if lease.tenure().is_reported() {
            lease.tenure().report_grant();
        }
        if !is_fresh {
            // As in `hold_late`.
            let _ = lease.renew();
        }
        lease
    }

    /// Ends a request that its backend has rejected.
    fn reject(&mut self, error: AcquireError) -> Granted<K> {
        match error {
            AcquireError::Held { .. } if self.timeout.is_zero() && self.queues => {
                self.fail(AcquireError::TimedOut)
            }
            error => self.fail(error),
        }
    }

    /// Ends the request, whose caller gets no lease.
    #[cold]
    fn fail(&mut self, error: AcquireError) -> Granted<K> {
        if let Some(held) = self.sent.take_if(|tenure| tenure.is_short()) {
            // A panic has come between a takeover and `take_held`.
            drop(Lease::new(held));
        } else if let Some(tenure) = self.sent.take() {
            // If its holder was ended, that cause stays.
            let _ = tenure.end(Cause::Released);
            tenure.leave();
        }
        Err(error)
    }

    /// Leaves the queue, and passes on what the request was granted.
    #[cold]
    #[inline(never)]
    fn cancel(&mut self) {
        panics::in_drop(|| drop(self.fail(AcquireError::TimedOut)));
    }

    /// Ends the request because its timeout has passed, unless it was granted just now.
    fn give_up(&mut self) -> Granted<K> {
        let tenure = self.sent();
        // SAFETY: this is the request's future.
        let place = unsafe { tenure.take_place() }.ok().flatten();
        if let Some(place) = place.filter(|place| waiter::is_in_index(tenure, *place)) {
            return match waiter::collect_or_leave(tenure, place) {
                Some(is_fresh) => Ok(self.take_held(is_fresh)),
                None => self.fail(AcquireError::TimedOut),
            };
        }
        let lease = place.and_then(|place| tenure.holder.backend().leave(tenure, place).0);
        let done = lease.and_then(|lease| self.hold_late(lease));
        done.unwrap_or_else(|| self.fail(AcquireError::TimedOut))
    }

    fn may_queue(&self) -> bool {
        self.queues && !self.timeout.is_zero()
    }

    #[inline(always)]
    fn options(&self) -> Options<'_> {
        let Self { max_waiters, takes_over, .. } = *self;
        Options { queues: self.may_queue(), max_waiters, takes_over, value: self.value.as_ref() }
    }

    /// Polls a request that was sent.
    #[inline(never)]
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        // SAFETY: this is the request's future.
        if let Some(is_fresh) = unsafe { waiter::collect_if_heir(self.sent()) } {
            return Poll::Ready(Ok(self.take_held(is_fresh)));
        }
        if let Poll::Ready(done) = self.poll_turn(cx) {
            return Poll::Ready(done);
        }
        // A single attempt ends with the backend's response.
        let (false, Some(tenure)) = (self.timeout.is_zero(), &self.sent) else {
            return Poll::Pending;
        };
        self.timeout.poll(&tenure.holder.leases.time, cx).map(|()| self.give_up())
    }

    /// Asks for the resource, or finds out whether it is this request's turn.
    #[inline(never)]
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        loop {
            let tenure = self.sent.as_ref().expect("a request was polled after it was ready");
            if tenure.is_short() {
                // The last poll has panicked after a takeover. Other threads read the lease by now.
                return Poll::Ready(Ok(self.take_held(false)));
            }
            let backend = tenure.holder.backend();
            // While the place is taken out, only this request may leave the queue.
            // SAFETY: this is the request's future.
            let place = match unsafe { tenure.take_place() } {
                Ok(place) => place,
                Err(error) => return Poll::Ready(self.fail(error)),
            };
            #[cfg(feature = "tracing")]
            let is_new = place.is_none();
            let queued = place.map(|place| Queued { tenure, place });
            let turn = match &queued {
                Some(queued) => backend.turn(tenure, queued.place, cx.waker()),
                None => backend.ask(tenure, self.options(), cx.waker()),
            };
            // Whatever became of the request, its place in the queue is over, or is in `turn`.
            mem::forget(queued);
            match turn {
                Ok(Turn::Waits(place)) => {
                    // SAFETY: `take_place` found the request neither queued nor dismissed.
                    if unsafe { tenure.queue(place) } {
                        #[cfg(feature = "tracing")]
                        if is_new {
                            trace::deadlock(tenure);
                        }
                        return Poll::Pending;
                    }
                    drop(Queued { tenure, place });
                }
                Ok(Turn::Again) => {}
                Ok(Turn::Granted(lease)) => return Poll::Ready(self.hold(lease)),
                Ok(Turn::Served(lease)) => {
                    if let Some(done) = self.hold_late(lease) {
                        return Poll::Ready(done);
                    }
                }
                Ok(Turn::Held { is_fresh }) => return Poll::Ready(Ok(self.take_held(is_fresh))),
                Err(error) => return Poll::Ready(self.reject(error)),
            }
        }
    }
}

/// Makes a lease of a short one that readers of ends must know of, or that must not be granted after all.
#[inline(never)]
fn admit<K: Key>(tenure: Tenure<K>) -> Granted<K> {
    // First, so that a rejection or a panic releases it.
    let lease = Lease::new(tenure);
    lease.tenure().admit_short().map(|()| lease)
}

/// A place in a queue, which is left when this is dropped.
struct Queued<'a, K: Key> {
    tenure: &'a Tenure<K>,
    place: Place,
}

impl<K: Key> Drop for Queued<'_, K> {
    fn drop(&mut self) {
        let holder = &self.tenure.holder;
        if let (Some(lease), _) = holder.backend().leave(self.tenure, self.place) {
            panics::in_drop(|| holder.keeper().release(&lease));
        }
    }
}

// Nothing in it is pinned.
impl<K: Key> Unpin for Acquire<K> {}

impl<K: Key> Future for Acquire<K> {
    type Output = Granted<K>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        self.get_mut().poll_as::<false>(cx)
    }
}

impl<K: Key> Drop for Acquire<K> {
    #[inline]
    fn drop(&mut self) {
        if self.sent.is_some() {
            self.cancel();
        }
    }
}

impl<K: Key> fmt::Debug for Acquire<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unsent = self.unsent.as_ref().map(|(holder, _)| holder);
        let holder = unsent.or(self.sent.as_ref().map(|it| &it.holder)).map(|it| &it.name);
        f.debug_struct("Acquire").field("holder", &holder).finish_non_exhaustive()
    }
}
