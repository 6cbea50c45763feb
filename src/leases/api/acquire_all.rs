//! The public requests for several leases, all or none. [`attempts`](super::attempts) acquires the leases.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use core::{fmt, mem};

use super::acquire::POLLED_AGAIN;
use super::attempts::{Granted, GrantedFor, OtherKind, Plan};
use super::composite::{Composite, deadline_after};
use super::key_order::{KeyArray, KeyOrder, SortedKeys};
use super::lease::Lease;
use super::progress::Progress;
use crate::key::Key;
use crate::leases::common::error::AcquireError;
use crate::leases::state::HolderState;
use crate::sync::convoy::Backoff;
use crate::sync::std_arc::Arc;
use crate::wait_queue::MaxWaiters;

/// A request for several leases, all or none: await it in a task, or [wait](Self::wait) for it in a thread. Created by
/// [`Holder::acquire_all`](crate::Holder::acquire_all) and [`RwHolder::exclusive_all`](crate::RwHolder::exclusive_all).
///
/// # Cancel safety
///
/// Dropping the request releases the leases that it has acquired so far, and leaves the queue.
///
/// Create it [outside a `select!` loop](crate::docs::mistakes#select-loops). If the loop also receives
/// [ends](crate::Leases::ends), each drop releases a key, whose end completes that branch. Such a loop spins without
/// yielding, and starves the other tasks of its thread. A remote request also needs its [round trips](crate::Acquire#cancel-safety).
///
/// # Panics
///
/// Panics if polled after it has completed.
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct AcquireAll<K: Key = String> {
    request: Request<K, KeyOrder<K>>,
}

impl<K: Key> AcquireAll<K> {
    pub(super) fn new(holder: Arc<HolderState<K>>, keys: KeyOrder<K>) -> Self {
        Self { request: Request::new(holder, keys) }
    }

    pub(in crate::leases) fn of_kind(mut self, kind: &'static OtherKind<K>) -> Self {
        self.request.plan.other = Some(kind);
        self
    }

    /// Sets the timeout for acquiring all keys, counted from the first poll. Default: no limit.
    ///
    /// With zero, the request tries each key once and never queues. It still waits for a remote backend to respond.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{AcquireError, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let (ann, bob) = (leases.holder("ann", Duration::from_secs(5)), leases.holder("bob", Duration::from_secs(5)));
    /// let _to = ann.acquire("to").wait()?;
    /// let late = bob.acquire_all(["from", "to"]).timeout(Duration::from_millis(5)).wait();
    /// assert_eq!(late.unwrap_err(), AcquireError::TimedOut);
    /// assert!(ann.acquire("from").if_free().wait().is_ok()); // The failed request released it.
    /// # Ok::<(), AcquireError>(())
    /// ```
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.request.plan.limit = Some(limit);
        self
    }

    /// Applies [`Acquire::max_waiters`](crate::Acquire::max_waiters) to each key, when the request reaches it. If one queue is full, the keys that
    /// were acquired by then are released.
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.request.plan.max_waiters = MaxWaiters::new(limit);
        self
    }

    /// Makes [`wait`](Self::wait) queue at once for each key, like [`Acquire::strict_fifo`](crate::Acquire::strict_fifo).
    ///
    /// No later request then overtakes this one on the key that it waits for. But threads that loop on a few hot keys can form
    /// a [convoy](crate::docs::holding#convoys), in which each grant costs a context switch.
    ///
    /// Tasks, and requests with [`max_waiters`](Self::max_waiters), always queue at once.
    #[doc(alias = "fair")]
    pub fn strict_fifo(mut self) -> Self {
        self.request.plan.backoff = Backoff::Never;
        self
    }

    /// Blocks the thread until all leases are granted. In async code, await the request instead.
    ///
    /// For each key that is held, the thread spins and sleeps briefly before it queues, and keeps its earlier leases meanwhile.
    /// Later requests can overtake it until it queues. See [`strict_fifo`](Self::strict_fifo).
    ///
    /// # Errors
    ///
    /// Fails like [`Acquire::wait`](crate::Acquire::wait), and with [`Failed`](AcquireError::Failed) if the term is too short to renew this
    /// many leases. After an error, none of the leases is held.
    ///
    /// # Panics
    ///
    /// Panics if the request was already polled to completion.
    pub fn wait(mut self) -> Granted<K> {
        self.request.wait()
    }
}

/// A request for a fixed number of leases on distinct keys. Created by
/// [`Holder::acquire_array`](crate::Holder::acquire_array), and otherwise like [`AcquireAll`].
///
/// # Cancel safety
///
/// See [`AcquireAll`](AcquireAll#cancel-safety).
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct AcquireArray<K: Key, const N: usize> {
    request: Request<K, KeyArray<K, N>>,
    has_duplicate: bool,
}

impl<K: Key, const N: usize> AcquireArray<K, N> {
    #[inline]
    pub(super) fn new(holder: Arc<HolderState<K>>, keys: KeyArray<K, N>) -> Self
    where
        K: Ord,
    {
        Self { has_duplicate: keys.has_duplicate(), request: Request::new(holder, keys) }
    }

    /// Sets the longest time to wait, like [`AcquireAll::timeout`].
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.request.plan.limit = Some(limit);
        self
    }

    /// Bounds the waiters for each key, like [`AcquireAll::max_waiters`].
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.request.plan.max_waiters = MaxWaiters::new(limit);
        self
    }

    /// Makes a thread queue at once for each key, like [`AcquireAll::strict_fifo`].
    pub fn strict_fifo(mut self) -> Self {
        self.request.plan.backoff = Backoff::Never;
        self
    }

    /// Blocks the thread until all leases are granted. In async code, await the request instead.
    ///
    /// # Errors
    ///
    /// Fails with [`DuplicateKey`](AcquireError::DuplicateKey) if two keys are equal, before it acquires any. Otherwise
    /// it fails like [`AcquireAll::wait`].
    pub fn wait(mut self) -> Result<[Lease<K>; N], AcquireError> {
        self.check_keys()?;
        self.request.wait()
    }

    fn check_keys(&self) -> Result<(), AcquireError> {
        if self.has_duplicate { Err(AcquireError::DuplicateKey) } else { Ok(()) }
    }
}

// The keys are never pinned.
impl<K: Key> Unpin for AcquireAll<K> {}
impl<K: Key, const N: usize> Unpin for AcquireArray<K, N> {}

impl<K: Key> Future for AcquireAll<K> {
    type Output = Granted<K>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        self.request.poll(cx)
    }
}

impl<K: Key, const N: usize> Future for AcquireArray<K, N> {
    type Output = Result<[Lease<K>; N], AcquireError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.check_keys()?;
        self.request.poll(cx)
    }
}

impl<K: Key> fmt::Debug for AcquireAll<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.request.fmt_as("AcquireAll", f)
    }
}

impl<K: Key, const N: usize> fmt::Debug for AcquireArray<K, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.request.fmt_as("AcquireArray", f)
    }
}

/// What both public requests consist of.
struct Request<K: Key, Keys> {
    holder: Arc<HolderState<K>>,
    plan: Plan<K>,
    stage: Stage<K, Keys>,
}

enum Stage<K: Key, Keys> {
    Unsent(Keys),
    /// The start has left this much to do.
    Sent(Composite<Vec<Lease<K>>>),
    /// The start has returned the result, or has panicked.
    Done,
}

impl<K: Key, Keys: SortedKeys<K>> Request<K, Keys> {
    #[inline]
    fn new(holder: Arc<HolderState<K>>, keys: Keys) -> Self {
        let plan = Plan {
            limit: None,
            max_waiters: MaxWaiters::UNBOUNDED,
            backoff: Backoff::Always,
            other: None,
        };
        Self { holder, plan, stage: Stage::Unsent(keys) }
    }

    #[inline]
    fn wait(&mut self) -> GrantedFor<K, Keys> {
        // First, as the time for the free keys counts too.
        let until = deadline_after(self.plan.limit);
        match mem::replace(&mut self.stage, Stage::Done) {
            Stage::Unsent(keys) => self.plan.wait(&self.holder, keys, until),
            Stage::Sent(mut rest) => rest.wait_until(until).map(Keys::from_vec),
            Stage::Done => panic!("{POLLED_AGAIN}"),
        }
    }

    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<GrantedFor<K, Keys>> {
        let Self { holder, plan, stage } = self;
        *stage = match mem::replace(stage, Stage::Done) {
            Stage::Unsent(keys) => match plan.start(holder, keys) {
                Progress::Done(done) => return Poll::Ready(done),
                Progress::Pending(rest) => Stage::Sent(Composite::from_boxed(rest)),
            },
            later => later,
        };
        let Stage::Sent(rest) = stage else { panic!("{POLLED_AGAIN}") };
        rest.poll(plan.limit, &holder.leases.time, cx).map_ok(Keys::from_vec)
    }

    fn fmt_as(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name).field("holder", &self.holder.name).finish_non_exhaustive()
    }
}
