//! A request for a lease, from its first poll to the grant:
//!
//! 1. [`begin`](Acquire::begin) adds a [`Tenure`] to its holder, and tries the table once. Most requests are granted
//!    here, or refused if they do not wait.
//! 2. [`poll_turn`](Acquire::poll_turn) asks again, and queues if the resource is held. Later polls look whether it is
//!    the request's turn. With a [grantor elsewhere](super::backend::remote), this is the first message.
//! 3. [`hold`](Acquire::hold) makes a [`Lease`] of the grant.
//!
//! If the future is dropped on the way, it leaves the queue, and what it was granted goes to the next request.

use core::fmt;
use core::future::Future;
use core::mem::{self, ManuallyDrop};
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::backend::{QueuePlace, Request, Turn, acquire_error};
use super::error::{AcquireError, Cause};
use super::lease::Lease;
use super::state::{HolderState, Tenure};
use super::time::sleep::Sleep;
use crate::engine::first_try::FirstTry;
use crate::error::{Held, TryAcquireError};
use crate::grantor::Payload;
use crate::id::HolderId;
use crate::store::handle::Handle;
use crate::store::key::Key;
use crate::sync::convoy::block_for_lease;
use crate::sync::std_arc::Arc;
use crate::sync::time;

/// A request for a lease: await it in a task, or [wait](Self::wait) for it in a thread. Made by
/// [`Holder::acquire`](crate::Holder::acquire).
///
/// Requests for one resource are served in the order in which they were first polled, from threads and tasks alike.
/// Two requests exclude each other even if the same holder makes both: a holder that requests a resource which it already
/// has waits until its own lease ends.
///
/// # Cancel safety
///
/// A program may drop a request at any moment. It then leaves the queue, and what it was granted by then goes to the
/// next request.
///
/// # Panics
///
/// If it is polled after it was ready.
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
    /// The index of its waker, which is woken when the holder ends. Only remote requests need one.
    waker_index: Option<usize>,
    rare: Option<Box<Rare<K>>>,
    limit: Option<Duration>,
    queues: bool,
    takes_over: bool,
}

/// What few requests need, boxed together so that the others pay for one null pointer.
struct Rare<K> {
    sleep: Option<Sleep<K>>,
    value: Option<Payload>,
}

type Granted<K> = Result<Lease<K>, AcquireError>;

impl<K: Key> Acquire<K> {
    #[inline]
    pub(super) fn new(holder: Arc<HolderState<K>>, key: K, takes_over: bool) -> Self {
        let unsent = Some((holder, key));
        Self {
            unsent,
            sent: None,
            waker_index: None,
            rare: None,
            limit: None,
            queues: true,
            takes_over,
        }
    }

    /// Continues a request with a [role](super::role::Role), which has nothing in its backend yet.
    pub(super) fn admit(tenure: Tenure<K>) -> Result<Self, AcquireError> {
        let admitted = tenure.holder.leases.start_sweeper().and_then(|()| tenure.admit());
        let (unsent, sent) = (None, Some(tenure));
        // Built in any case: dropping it ends the tenure.
        let request = Self {
            unsent,
            sent,
            waker_index: None,
            rare: None,
            limit: None,
            queues: true,
            takes_over: false,
        };
        admitted.map(|()| request)
    }

    /// Sets the longest time to wait, from the first poll on. Default: no limit.
    ///
    /// It needs no runtime's timer. A lease that is granted at the very end is returned. With zero the request does not
    /// wait at all. [`wait`](Self::wait) measures the time by the system's clock, and a task by the clock of the
    /// leases.
    ///
    /// # Example
    ///
    /// See [`Acquire`].
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Makes the request fail with [`AcquireError::Held`] if the resource is held, instead of waiting.
    ///
    /// For leases of this process, `.if_free().wait()` never parks the thread, so a task may call it, too. A [grantor
    /// elsewhere](crate::Leases::on) has to answer first: await the request there.
    ///
    /// # Example
    ///
    /// A node that is asked for a key leads it, or redirects to the node that does:
    ///
    /// ```
    /// use leasehold::{AcquireError, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::<u32>::default();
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

    /// Sets the value that a remote grantor stores with the grant. Only for remote leases: the in-process fast path of
    /// `wait` would leak it.
    pub(crate) fn with_value(mut self, value: Payload) -> Self {
        self.rare().value = Some(value);
        self
    }

    fn rare(&mut self) -> &mut Rare<K> {
        self.rare.get_or_insert_with(|| Box::new(Rare { sleep: None, value: None }))
    }

    /// Parks the thread until the lease is granted.
    ///
    /// Do not call this in an async task: it blocks the runtime's thread, and the task that would release the lease may
    /// need that thread. Await the request there. A job in a rayon pool has the same problem if a lease is held across
    /// a `join`: [what goes wrong](crate::docs::mistakes) has the code for both.
    ///
    /// # Errors
    ///
    /// - [`TimedOut`](AcquireError::TimedOut), [`HolderEnded`](AcquireError::HolderEnded) or
    ///   [`Closed`](AcquireError::Closed): the wait is over, and nothing was granted.
    /// - [`Held`](AcquireError::Held) or [`Unreachable`](AcquireError::Unreachable): only for requests that do not
    ///   wait.
    /// - [`Failed`](AcquireError::Failed): the request can never be granted. The text says why.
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
    #[inline(always)]
    pub fn wait(self) -> Granted<K> {
        // Neither a destructor nor a slow path gets its address, so the request stays in registers. One that was never
        // polled owns only its holder and key.
        let mut this = ManuallyDrop::new(self);
        let Some((holder, key)) = this.unsent.take() else { return this.take_rest().park() };
        match Tenure::start(holder, key) {
            Ok(held) => Ok(Lease::new(held)),
            Err((tenure, tried)) => {
                let mut rest = this.take_rest();
                rest.resume(tenure, tried).unwrap_or_else(|| rest.park())
            }
        }
    }

    /// Moves everything except `unsent` into a new request.
    #[inline(always)]
    fn take_rest(&mut self) -> Self {
        Self { unsent: None, sent: self.sent.take(), rare: self.rare.take(), ..*self }
    }

    #[cold]
    fn park(&mut self) -> Granted<K> {
        // By the system's clock alone: the table's may stand still, or jump.
        let limit = self.limit.take_if(|limit| !limit.is_zero());
        let until = limit.and_then(|limit| time::now().checked_add(limit));
        block_for_lease(Pin::new(&mut *self), until).unwrap_or_else(|| self.give_up())
    }

    /// Sends the request, unless it was sent. `None`: the resource is held, and the request may wait.
    #[inline(always)]
    fn begin(&mut self) -> Option<Granted<K>> {
        let (holder, key) = self.unsent.take()?;
        match Tenure::start(holder, key) {
            Ok(held) => Some(Ok(Lease::new(held))),
            Err((tenure, tried)) => self.resume(tenure, tried),
        }
    }

    /// Continues a request that its first attempt has not completed. Returns as [`begin`](Self::begin) does.
    #[inline(never)]
    fn resume(&mut self, tenure: Tenure<K>, tried: FirstTry) -> Option<Granted<K>> {
        let waits = self.queues && !self.takes_over && !self.is_single();
        let tenure = &*self.sent.insert(tenure);
        match tried {
            // SAFETY: the attempt has stored the lease.
            FirstTry::Granted => return Some(unsafe { self.hold_stored() }),
            FirstTry::Busy if waits => {
                tenure.holder.table().base().count_refusal();
                return None;
            }
            FirstTry::Busy => {}
            FirstTry::Skipped => {
                if let Err(error) =
                    tenure.holder.leases.start_sweeper().and_then(|()| tenure.admit())
                {
                    return Some(self.fail(error));
                }
            }
        }
        match self.try_table() {
            Ok(lease) => Some(self.hold(lease)),
            Err(refusal) => self.handle_refusal(refusal),
        }
    }

    fn try_table(&self) -> Result<Handle<K>, TryAcquireError> {
        let tenure = self.sent();
        tenure.holder.table().try_acquire(&tenure.key, tenure.id(), tenure.holder.terms.granted)
    }

    /// Decides what follows from a refusal of the table: takes the lease over, ends the request, or returns `None` if
    /// the request is to wait.
    #[cold]
    fn handle_refusal(&mut self, mut refusal: TryAcquireError) -> Option<Granted<K>> {
        if self.sent().holder.table().remote().is_some() {
            // The table has nothing to grant by itself. `ask` sends the request to the grantor.
            return None;
        }
        if let Some((former, by)) = self.former(&refusal) {
            match self.take_over(&former, by) {
                Ok(lease) => return Some(self.hold(lease)),
                Err(again) => refusal = again,
            }
        }
        let TryAcquireError::Held(held) = refusal else {
            return Some(self.fail(acquire_error(refusal)));
        };
        if !self.queues {
            return Some(self.fail_as_held(held));
        }
        self.is_single().then(|| self.fail(AcquireError::TimedOut))
    }

    /// Ends a request that does not wait, with the name of the holder in its way.
    fn fail_as_held(&mut self, mut held: Held) -> Granted<K> {
        loop {
            let (leases, key) = (&self.sent().holder.leases, &self.sent().key);
            let by = held.holder.and_then(|id| leases.name(id, key));
            // A lease of the raw table has no name.
            let is_held =
                || leases.table.base().inspect(key).is_some_and(|it| it.token == held.token);
            if by.is_some() || is_held() {
                return self.fail(AcquireError::Held { by });
            }
            // It has ended since, and its name is gone with it.
            match self.try_table() {
                Ok(lease) => return self.hold(lease),
                Err(TryAcquireError::Held(next)) if next.token != held.token => held = next,
                Err(TryAcquireError::Held(_)) => return self.fail(AcquireError::Held { by }),
                Err(refusal) => return self.fail(acquire_error(refusal)),
            }
        }
    }

    /// Returns the request. Panics if it was polled after it was ready.
    #[inline(always)]
    fn sent(&self) -> &Tenure<K> {
        self.sent.as_ref().expect("a request was polled after it was ready")
    }

    /// Returns the lease that refuses this request and the id of its holder, if it is to be taken over.
    fn former(&self, refusal: &TryAcquireError) -> Option<(Tenure<K>, HolderId)> {
        let TryAcquireError::Held(held) = refusal else { return None };
        let own = self.sent();
        let by = held.holder.filter(|_| self.takes_over)?;
        let former = own.holder.leases.tenure(by)?;
        // The id may belong to another request by now.
        let is_its = former.holder.name == own.holder.name && former.key == own.key;
        (is_its && former.granted().is_some() && !former.is_revoked()).then_some((former, by))
    }

    /// Takes over the lease of a holder with the same name.
    fn take_over(&self, former: &Tenure<K>, by: HolderId) -> Result<Handle<K>, TryAcquireError> {
        let (own, id) = (self.sent(), self.sent().id());
        let (table, terms) = (own.holder.table(), &own.holder.terms);
        let _open = own.holder.leases.begin_takeover().ok_or(TryAcquireError::Closed)?;
        // If it is over already, that cause stays.
        let _ = former.end(Cause::Taken);
        table.base().reacquire(&own.key, by, id, terms.granted).or_else(|_| {
            // It is being revoked, or has ended.
            table.release(former.lease());
            self.try_table()
        })
    }

    /// Makes a lease of a grant.
    #[inline(always)]
    fn hold(&mut self, lease: Handle<K>) -> Granted<K> {
        let mut waker_index = self.waker_index.take();
        self.sent().unwatch(&mut waker_index);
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
    fn hold_late(&mut self, lease: Handle<K>) -> Option<Granted<K>> {
        let holder = &self.sent().holder;
        if holder.table().renewable_for(&lease) >= holder.terms.enough {
            return Some(self.hold(lease));
        }
        if holder.table().check(&lease, holder.terms.margin).is_err() {
            holder.table().release(&lease);
            return None;
        }
        let mut done = self.hold(lease);
        if let Ok(lease) = &mut done {
            // A whole term from now. If the lease is over already, the work learns of it with its first renewal.
            let _ = lease.renew();
        }
        Some(done)
    }

    /// Ends the request, which was not granted.
    #[cold]
    fn fail(&mut self, error: AcquireError) -> Granted<K> {
        if let Some(tenure) = self.sent.take() {
            tenure.unwatch(&mut self.waker_index);
            // If its holder was ended, that cause stays.
            let _ = tenure.end(Cause::Released);
            tenure.leave();
        }
        Err(error)
    }

    /// Ends the request because its timeout has passed, unless it was granted just now.
    fn give_up(&mut self) -> Granted<K> {
        let tenure = self.sent();
        // SAFETY: this is the request's future.
        let place = unsafe { tenure.take_place() }.ok().flatten();
        let lease = place.and_then(|place| tenure.holder.table().leave(place));
        let done = lease.and_then(|lease| self.hold_late(lease));
        done.unwrap_or_else(|| self.fail(AcquireError::TimedOut))
    }

    /// Asks for the resource, to wait for it if it is held.
    fn ask(&self, tenure: &Tenure<K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let (holder, key, id) = (&tenure.holder, &tenure.key, tenure.id());
        let (term, role) = (holder.terms.granted, tenure.role());
        let (queues, takes_over) = (self.queues && !self.is_single(), self.takes_over);
        let (table, margin, holder) = (holder.table(), holder.terms.margin, &holder.name);
        let (value, scope) = (self.rare.as_ref().and_then(|rare| rare.value.as_ref()), None);
        table.ask(
            Request { role, key, id, holder, term, margin, queues, takes_over, value, scope },
            waker,
        )
    }

    /// Returns the longest time to wait. A single attempt ends by its answer.
    fn time_limit(&self) -> Option<Duration> {
        self.limit.filter(|limit| !limit.is_zero())
    }

    /// Returns whether the request makes a single attempt.
    fn is_single(&self) -> bool {
        self.limit == Some(Duration::ZERO)
    }

    /// Asks for the resource, or finds out whether it is this request's turn.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        loop {
            let tenure = self.sent.as_ref().expect("a request was polled after it was ready");
            let holder = &tenure.holder;
            // While the place is taken out, only this request may leave the queue.
            // SAFETY: this is the request's future.
            let place = match unsafe { tenure.take_place() } {
                Ok(place) => place,
                Err(error) => return Poll::Ready(self.fail(error)),
            };
            #[cfg(feature = "tracing")]
            let is_new = place.is_none();
            let queued = place.map(|place| Queued { holder, place });
            let turn = match &queued {
                Some(queued) => holder.table().turn(queued.place, cx.waker()),
                None => self.ask(tenure, cx.waker()),
            };
            // Whatever became of the request, its place in the queue is over, or is in `turn`.
            mem::forget(queued);
            match turn {
                Ok(Turn::Waits(place)) => {
                    if let QueuePlace::Remote(_) = place {
                        let queued = Queued { holder, place };
                        tenure.watch(&mut self.waker_index, cx.waker());
                        mem::forget(queued);
                    }
                    // SAFETY: `take_place` found the request neither queued nor dismissed.
                    if unsafe { tenure.queue(place) } {
                        #[cfg(feature = "tracing")]
                        if is_new {
                            tenure.trace_deadlock();
                        }
                        return Poll::Pending;
                    }
                    drop(Queued { holder, place });
                }
                Ok(Turn::Again) => {}
                Ok(Turn::Granted(lease)) => {
                    if let Some(done) = self.hold_late(lease) {
                        return Poll::Ready(done);
                    }
                }
                // A single attempt at a grantor elsewhere, which is over when that has answered.
                Err(AcquireError::Held { .. }) if self.is_single() && self.queues => {
                    return Poll::Ready(self.fail(AcquireError::TimedOut));
                }
                Err(error) => return Poll::Ready(self.fail(error)),
            }
        }
    }
}

/// A place in a queue, which is left when this is dropped.
struct Queued<'a, K: Key> {
    holder: &'a HolderState<K>,
    place: QueuePlace,
}

impl<K: Key> Drop for Queued<'_, K> {
    fn drop(&mut self) {
        if let Some(lease) = self.holder.table().leave(self.place) {
            self.holder.table().release(&lease);
        }
    }
}

// Nothing in it is pinned.
impl<K: Key> Unpin for Acquire<K> {}

impl<K: Key> Future for Acquire<K> {
    type Output = Granted<K>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        let this = self.get_mut();
        if let Some(done) = this.begin() {
            return Poll::Ready(done);
        }
        if let Poll::Ready(done) = this.poll_turn(cx) {
            return Poll::Ready(done);
        }
        if let Some(limit) = this.time_limit() {
            let table = this.sent().holder.leases.table.clone();
            let sleep = this.rare().sleep.get_or_insert_with(|| Sleep::new(table, limit));
            if pin!(sleep).poll(cx).is_ready() {
                return Poll::Ready(this.give_up());
            }
        }
        Poll::Pending
    }
}

impl<K: Key> Drop for Acquire<K> {
    #[inline]
    fn drop(&mut self) {
        if self.sent.is_some() {
            // Leaves the queue, and passes on what it was granted.
            let _ = self.fail(AcquireError::TimedOut);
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
