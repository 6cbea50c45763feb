//! Requests for permits and for shared and exclusive leases, and the holder that makes the last two.

use core::convert::identity;
use core::fmt;
use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::held::{Permit, SharedLease};
use super::owners;
use crate::id::Token;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::api::acquire::Acquire;
use crate::leases::api::acquire_all::AcquireAll;
use crate::leases::api::attempts::{Asked, Next, OtherKind};
use crate::leases::api::composite::{Composite, poll_once};
use crate::leases::api::holder::Holder;
use crate::leases::api::keyed_lock::LockLease;
use crate::leases::api::lease::Lease;
use crate::leases::api::progress::Progress;
use crate::leases::common::error::AcquireError;
use crate::leases::common::role::Role;
use crate::leases::fast_path::acquire::{Started, Unfinished};
use crate::leases::fast_path::rw_lock;
use crate::leases::state::seam::Options;
use crate::leases::state::{HolderState, Tenure};
use crate::sync::convoy::Backoff;
use crate::sync::std_arc::Arc;
use crate::table::engine::first_try::FirstTry;
use crate::timers::{OnTimeout, Timebase, TimeoutAt};
use crate::wait_queue::MaxWaiters;

impl<K: Key> Holder<K> {
    /// Returns a request for one of `limit` permits on a key: a FIFO semaphore whose permits expire unless renewed.
    ///
    /// Each permit occupies a [slot](Permit::slot) below its own `limit`, so if callers disagree, the largest limit bounds
    /// the number of holders. Permits do not conflict with the plain lease on the same key. The request fails if
    /// `limit` is 0 or above [`MAX_PERMITS`](super::MAX_PERMITS), or above [`MAX_REMOTE_HOLDERS`](super::MAX_REMOTE_HOLDERS) on a remote backend.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Leases, permits::FencedSlots};
    /// use std::time::Duration;
    ///
    /// let gpus = FencedSlots::new([0, 0]);
    /// let me = Leases::new().holder("job 7", Duration::from_secs(30));
    /// let mut first = me.permit("gpu", gpus.limit()).wait()?; // In async code: `.await?`
    /// let mut second = me.permit("gpu", gpus.limit()).wait()?;
    /// assert!(me.permit("gpu", gpus.limit()).if_free().wait().is_err());
    ///
    /// gpus.write(second.renew()?, |steps| *steps += 1)?;
    /// gpus.write(first.renew()?, |steps| *steps += 1)?; // Older, but in another slot.
    /// assert_eq!(gpus.into_inner(), [1, 1]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[doc(alias("semaphore", "concurrency limit"))]
    pub fn permit(&self, key: impl IntoKey<K>, limit: usize) -> AcquirePermit<K> {
        AcquirePermit(match u16::try_from(limit.wrapping_sub(1)) {
            Ok(last) => PendingPermit::new(self.state(), key.into_key(), Role::Permit(last)),
            Err(_) => PendingPermit::failed(AcquireError::invalid_limit(limit)),
        })
    }
}

/// A named reader or writer of [`RwLeases`](crate::RwLeases), whose leases all have the same term (TTL). Created by
/// [`RwLeases::holder`](crate::RwLeases::holder).
///
/// Clones are the same holder. Dropping a holder does not end its leases; [`end`](Self::end) does.
/// [`RwLeases`](crate::RwLeases) has an example.
pub struct RwHolder<K: Key = String>(pub(in crate::leases) Holder<K>);

impl<K: Key> RwHolder<K> {
    /// Returns a request for a shared lease: the read side of a FIFO read-write lock. Each reader has its own term.
    ///
    /// It waits while an [exclusive](Self::exclusive) lease is held or queued, even if this holder is a reader already. On a
    /// remote backend, readers beyond [`MAX_REMOTE_HOLDERS`](super::MAX_REMOTE_HOLDERS) wait.
    #[inline]
    #[doc(alias = "read lock")]
    pub fn shared(&self, key: impl IntoKey<K>) -> AcquireShared<K> {
        AcquireShared(PendingPermit::new(self.0.state(), key.into_key(), Role::Shared(0)))
    }

    /// Returns a request for an exclusive lease: the write side of a FIFO read-write lock.
    ///
    /// It waits until all earlier [shared](Self::shared) and exclusive leases have ended, including this holder's own:
    /// there is no upgrade. Once it is queued, later readers wait behind it.
    #[inline]
    #[doc(alias = "write lock")]
    pub fn exclusive(&self, key: impl IntoKey<K>) -> AcquireExclusive<K> {
        AcquireExclusive(PendingPermit::new(self.0.state(), key.into_key(), Role::Exclusive))
    }

    /// Returns a request for [exclusive](Self::exclusive) leases on several keys, all or none. Like
    /// [`Holder::acquire_all`], it takes them in the order of `Ord`, so such requests cannot deadlock.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::RwLeases;
    /// use std::time::Duration;
    ///
    /// let me = RwLeases::new().holder("teller", Duration::from_secs(5));
    /// let _both = me.exclusive_all(["to", "from"]).wait()?;
    /// assert!(me.shared("from").if_free().wait().is_err());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn exclusive_all<Q: IntoKey<K>>(&self, keys: impl IntoIterator<Item = Q>) -> AcquireAll<K>
    where
        K: Ord,
    {
        self.0.acquire_all(keys).of_kind(&OtherKind { ask: ask_exclusive, start: start_exclusive })
    }

    /// Ends the holder permanently, with its requests and leases, like [`Holder::end`].
    pub fn end(&self) {
        self.0.end();
    }

    /// Returns the holder's name, which appears in logs and reports.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.name()
    }
}

impl<K: Key> Clone for RwHolder<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K: Key> fmt::Debug for RwHolder<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RwHolder").field("name", &self.name()).finish_non_exhaustive()
    }
}

// For the private holder of a `KeyedRwLock`.
impl<K: Key> Holder<K> {
    #[inline(always)]
    pub(crate) fn read_lock(&self, key: K) -> AcquireLock<K> {
        AcquireLock(PendingPermit::new(self.state(), key, Role::Shared(0)))
    }

    #[inline(always)]
    pub(crate) fn write_lock(&self, key: K) -> AcquireLock<K> {
        AcquireLock(PendingPermit::new(self.state(), key, Role::Exclusive))
    }
}

/// Asks for one key of `exclusive_all`.
fn ask_exclusive<K: Key>(
    holder: &HolderState<K>,
    key: K,
    limit: Option<Duration>,
    max_waiters: MaxWaiters,
) -> Asked<K> {
    let mut request = AcquireExclusive(PendingPermit::new(holder, key, Role::Exclusive));
    request.0.limits = Limits { timeout: limit, max_waiters, ..UNLIMITED };
    match poll_once(&mut request) {
        Poll::Ready(granted) => Progress::Done(granted),
        Poll::Pending => Progress::Pending(Next::Other(Box::pin(request))),
    }
}

/// Tries one key of `exclusive_all` once.
fn start_exclusive<K: Key>(holder: &HolderState<K>, key: K) -> Result<Started<K>, AcquireError> {
    let holder = permit_holder(holder)?.lane();
    Ok(Started::after(Tenure::start(holder, key, Role::Exclusive)))
}

#[inline(always)]
fn permit_holder<K: Key>(holder: &HolderState<K>) -> Result<&Arc<HolderState<K>>, AcquireError> {
    holder.permit_holder().map_or_else(|| create_permit_holder(holder), Ok)
}

/// Creates the permit holder, and the backend if this is its first use.
#[cold]
fn create_permit_holder<K: Key>(
    holder: &HolderState<K>,
) -> Result<&Arc<HolderState<K>>, AcquireError> {
    owners::source(&holder.leases)?;
    holder.create_permit_holder().ok_or(AcquireError::HolderEnded)
}

/// A lease, and the token with which its holder fences.
type Granted<K> = Result<(Lease<K>, Token), AcquireError>;

/// With `IS_LOCK`, the request is a keyed lock's, and tries the index first.
struct PendingPermit<K: Key, const IS_LOCK: bool = false> {
    unsent: Option<(Arc<HolderState<K>>, K, Role)>,
    sent: Option<Box<Sent<K>>>,
    limits: Limits,
}

/// What a request does if its key is held.
#[derive(Clone, Copy)]
struct Limits {
    timeout: Option<Duration>,
    max_waiters: MaxWaiters,
    /// How a thread gets to the queue. `None`: the request does not queue.
    queues: Option<Backoff>,
}

const UNLIMITED: Limits =
    Limits { timeout: None, max_waiters: MaxWaiters::UNBOUNDED, queues: Some(Backoff::Always) };

impl Limits {
    fn apply<K: Key>(self, mut request: Acquire<K>) -> Acquire<K> {
        request.set_limits(self.timeout, self.max_waiters);
        let Some(backoff) = self.queues else { return request.if_free() };
        request.set_backoff(backoff);
        request
    }
}

/// A request that its first attempt did not complete.
enum Sent<K: Key> {
    Single(Acquire<K>),
    Composed(Arc<dyn Timebase>, Composite<(Lease<K>, Token)>),
    Failed(AcquireError),
}

impl<K: Key, const IS_LOCK: bool> PendingPermit<K, IS_LOCK> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn new(holder: &HolderState<K>, key: K, role: Role) -> Self {
        match permit_holder(holder) {
            Ok(permit_holder) => Self {
                unsent: Some((permit_holder.lane(), key, role)),
                sent: None,
                limits: UNLIMITED,
            },
            Err(error) => Self::failed(error),
        }
    }

    #[inline(always)]
    fn failed(error: AcquireError) -> Self {
        Self { unsent: None, sent: Some(Box::new(Sent::Failed(error))), limits: UNLIMITED }
    }

    /// Makes the first attempt.
    #[inline(always)]
    fn start(
        (holder, key, role): (Arc<HolderState<K>>, K, Role),
    ) -> Result<Tenure<K>, (Tenure<K>, FirstTry)> {
        if IS_LOCK { rw_lock::start(holder, key, role) } else { Tenure::start(holder, key, role) }
    }

    #[inline(never)]
    fn send(
        tenure: Tenure<K>,
        tried: FirstTry,
        limits: &Limits,
        task_timeout: Option<Duration>,
    ) -> Progress<Lease<K>, Box<Sent<K>>> {
        let compose = tenure.holder.leases.remote().and_then(|remote| remote.permits());
        let composed = compose.map(|compose| (compose, tenure.clone()));
        Progress::Pending(Box::new(match (Acquire::after(tenure, tried), composed) {
            (Progress::Done(Ok(lease)), _) => return Progress::Done(lease),
            (Progress::Done(Err(error)), _) => Sent::Failed(error),
            (Progress::Pending(request), None) => Sent::Single(limits.apply(request)),
            (Progress::Pending(_), Some((compose, tenure))) => {
                let Limits { timeout, max_waiters, .. } = *limits;
                let queues = limits.queues.is_some();
                let may_queue = queues && timeout != Some(Duration::ZERO);
                let options =
                    Options { queues: may_queue, max_waiters, takes_over: false, value: None };
                let timeout = TimeoutAt::start(tenure.holder.time(), task_timeout);
                let request = compose(&tenure, options, timeout);
                Sent::Composed(
                    tenure.holder.leases.time.clone(),
                    Composite::new(async move {
                        match request.await {
                            Ok((held, token)) => Ok((Lease::new(held), token)),
                            Err(AcquireError::Held { .. }) if queues => Err(AcquireError::TimedOut),
                            Err(error) => Err(error),
                        }
                    }),
                )
            }
        }))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wait(self, remaining: impl FnOnce(Duration) -> Duration) -> Granted<K> {
        let Self { unsent, sent, limits } = self;
        let Some(unsent) = unsent else { return Self::park(sent, limits.timeout) };
        // It is `None`, which the compiler does not see.
        mem::forget(sent);
        match Self::start(unsent) {
            Ok(held) => Ok(Lease::new(held).with_token()),
            Err((tenure, tried)) => Self::wait_after(
                tenure,
                tried,
                Limits { timeout: limits.timeout.map(remaining), ..limits },
            ),
        }
    }

    /// Blocks a thread whose first attempt has not completed its request.
    #[inline(never)]
    fn wait_after(tenure: Tenure<K>, tried: FirstTry, limits: Limits) -> Granted<K> {
        if tenure.holder.leases.remote().is_none() {
            let granted =
                Acquire::wait_after(Unfinished::Tried(tenure, tried), |it| limits.apply(it));
            return granted.map(Lease::with_token);
        }
        match Self::send(tenure, tried, &limits, None) {
            Progress::Done(lease) => Ok(lease.with_token()),
            Progress::Pending(sent) => Self::park(Some(sent), limits.timeout),
        }
    }

    #[cold]
    fn park(sent: Option<Box<Sent<K>>>, limit: Option<Duration>) -> Granted<K> {
        match *sent.expect("a request was polled after it was ready") {
            Sent::Single(request) => request.wait().map(Lease::with_token),
            Sent::Composed(_, mut request) => request.wait(limit),
            Sent::Failed(error) => Err(error),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        if let Some(unsent) = self.unsent.take() {
            let (tenure, tried) = match Self::start(unsent) {
                Ok(held) => return Poll::Ready(Ok(Lease::new(held).with_token())),
                Err(attempt) => attempt,
            };
            match Self::send(tenure, tried, &self.limits, self.limits.timeout) {
                Progress::Done(lease) => return Poll::Ready(Ok(lease.with_token())),
                Progress::Pending(sent) => self.sent = Some(sent),
            }
        }
        self.poll_sent(cx)
    }

    #[inline(never)]
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        match self.sent.as_deref_mut().expect("a request was polled after it was ready") {
            Sent::Single(request) => request.poll_sent(cx).map_ok(Lease::with_token),
            Sent::Composed(time, request) => request.poll(self.limits.timeout, time, cx),
            Sent::Failed(error) => Poll::Ready(Err(error.clone())),
        }
    }
}

macro_rules! request {
    ($(#[$doc:meta])* $name:ident -> $output:ident, $make:expr) => {
        $(#[$doc])*
        ///
        /// Await it in a task, or [wait](Self::wait) for it in a thread.
        ///
        /// # Cancel safety
        ///
        /// Dropping the request leaves the queue, and passes on anything that it was granted. Like an
        /// [`Acquire`](Acquire#cancel-safety), create it outside a `select!` loop, especially if it is remote.
        ///
        /// # Panics
        ///
        /// May panic if it is polled after it was ready.
        #[must_use = "a request is sent when it is awaited or waited for"]
        pub struct $name<K: Key = String>(PendingPermit<K>);

        impl<K: Key> $name<K> {
            /// Sets the longest time to wait, like [`Acquire::timeout`]. Default: no limit. Call it before the first poll.
            pub fn timeout(mut self, limit: Duration) -> Self {
                self.0.limits.timeout = Some(limit);
                self
            }

            /// Makes the request fail with [`AcquireError::Held`] instead of queueing, like [`Acquire::if_free`]. The error
            /// names no holder, as there may be many.
            pub fn if_free(mut self) -> Self {
                self.0.limits.queues = None;
                self
            }

            /// Makes the request fail with [`AcquireError::QueueFull`] instead of queueing behind `limit` or more waiters,
            /// like [`Acquire::max_waiters`]. Readers and writers of a key share one queue.
            pub fn max_waiters(mut self, limit: usize) -> Self {
                self.0.limits.max_waiters = MaxWaiters::new(limit);
                self
            }

            /// Makes [`wait`](Self::wait) queue at once, so that no later request overtakes it, like [`Acquire::strict_fifo`].
            pub fn strict_fifo(mut self) -> Self {
                if let Some(backoff) = &mut self.0.limits.queues {
                    *backoff = Backoff::Never;
                }
                self
            }

            /// Blocks the thread until the request is granted. In async code, await the request instead.
            ///
            /// The thread may [wait briefly](crate::docs::holding#convoys) before it queues, and can be overtaken meanwhile.
            ///
            /// # Errors
            ///
            /// As for [`Acquire::wait`].
            #[cfg_attr(not(debug_assertions), inline(always))]
            pub fn wait(self) -> Result<$output<K>, AcquireError> {
                self.0.wait(identity).map($make)
            }
        }

        // The key is never pinned.
        impl<K: Key> Unpin for $name<K> {}

        impl<K: Key> Future for $name<K> {
            type Output = Result<$output<K>, AcquireError>;

            fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
                self.get_mut().0.poll(cx).map_ok($make)
            }
        }

        impl<K: Key> fmt::Debug for $name<K> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}

request! {
    /// A request for a permit, returned by [`Holder::permit`].
    AcquirePermit -> Permit, |(lease, _)| Permit { lease }
}

request! {
    /// A request for a shared lease, returned by [`RwHolder::shared`].
    AcquireShared -> SharedLease, |(lease, token)| SharedLease { lease, token }
}

request! {
    /// A request for an exclusive lease, returned by [`RwHolder::exclusive`].
    AcquireExclusive -> Lease, |(lease, _)| lease
}

/// A request of a `KeyedRwLock`. Its methods are those that [`Acquire`] has for a `KeyedLock`.
#[allow(missing_debug_implementations, reason = "only a sealed trait names it")]
pub struct AcquireLock<K: Key>(PendingPermit<K, true>);

impl<K: Key> AcquireLock<K> {
    #[inline(always)]
    pub(crate) fn set_limits(&mut self, timeout: Option<Duration>, max_waiters: MaxWaiters) {
        self.0.limits.timeout = timeout;
        self.0.limits.max_waiters = max_waiters;
    }

    #[inline(always)]
    pub(crate) fn set_backoff(&mut self, backoff: Backoff) {
        self.0.limits.queues = Some(backoff);
    }

    /// See [`Acquire::withdrawal`].
    #[inline]
    pub(crate) fn withdrawal(&self) -> Option<OnTimeout> {
        if let Sent::Single(request) = self.0.sent.as_deref()? {
            request.withdrawal()
        } else {
            None
        }
    }

    #[inline(always)]
    pub(crate) fn wait_for_lock(
        self,
        remaining: impl FnOnce(Duration) -> Duration,
    ) -> Result<LockLease<K>, AcquireError> {
        self.0.wait(remaining).map(|(lease, _)| LockLease::new(lease))
    }

    #[inline(always)]
    pub(crate) fn poll_for_lock(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<LockLease<K>, AcquireError>> {
        self.0.poll(cx).map_ok(|(lease, _)| LockLease::new(lease))
    }
}
