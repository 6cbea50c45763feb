//! The public requests for several leases, all or none. [`attempts`](super::attempts) acquires the leases.

use core::fmt;
use core::future::Future;
use core::ops::ControlFlow::{Break, Continue};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::acquire::POLLED_AGAIN;
use super::attempts::{Ask, Granted, Plan};
use super::composite::{Composite, deadline_after};
use super::key_order::KeyOrder;
use super::lease::Lease;
use crate::key::Key;
use crate::leases::common::error::AcquireError;
use crate::leases::state::HolderState;
use crate::sync::convoy::Backoff;
use crate::sync::std_arc::Arc;
use crate::table::waiting::queues::MaxWaiters;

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
    holder: Arc<HolderState<K>>,
    /// Its keys move out when the request is sent.
    plan: Plan<K>,
    stage: Stage<K>,
}

enum Stage<K: Key> {
    /// The setting is for a thread. A task always queues at once.
    Unsent(Backoff),
    /// The start has left this much to do.
    Sent(Composite<Vec<Lease<K>>>),
    /// The start has returned the result, or has panicked.
    Done,
}

impl<K: Key> AcquireAll<K> {
    pub(super) fn new(holder: Arc<HolderState<K>>, keys: KeyOrder<K>) -> Self {
        let plan = Plan { keys, limit: None, max_waiters: MaxWaiters::UNBOUNDED, ask_other: None };
        Self { holder, plan, stage: Stage::Unsent(Backoff::Never) }
    }

    pub(in crate::leases) fn with_requests(mut self, ask: Ask<K>) -> Self {
        self.plan.ask_other = Some(ask);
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
        self.plan.limit = Some(limit);
        self
    }

    /// Applies [`Acquire::max_waiters`](crate::Acquire::max_waiters) to each key, when the request reaches it. If one queue is full, the keys that
    /// were acquired by then are released.
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.plan.max_waiters = MaxWaiters::new(limit);
        self
    }

    /// Makes [`wait`](Self::wait) spin and sleep briefly before it queues for a held key, as
    /// [`Acquire::wait`](crate::Acquire::wait) does.
    ///
    /// By default the request queues at once, so threads that loop on a few hot keys form a
    /// [convoy](crate::docs::holding#convoys), in which each grant costs a context switch. This setting lets the queues drain.
    /// In return, later requests can overtake this one until it queues. It never passes a queued request.
    ///
    /// That wait outside the queue applies to each key, so it adds up over many contended keys. Among requests without this
    /// setting, this one also gets fewer turns.
    ///
    /// The [`timeout`](Self::timeout) still covers all keys. The request holds its earlier leases while it waits. If it
    /// loses one, it releases the others and starts again, and from then on queues at once.
    ///
    /// The setting has no effect:
    ///
    /// - on a request that is awaited, or was polled before;
    /// - with [`max_waiters`](Self::max_waiters) or a zero timeout;
    /// - on [`exclusive_all`](crate::RwHolder::exclusive_all), and on remote leases.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let teller = Leases::new().holder("teller", Duration::from_secs(5));
    /// let accounts = teller.acquire_all(["from", "to"]).relaxed_fifo().wait()?;
    /// assert_eq!(accounts.len(), 2);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[doc(alias("convoy", "unfair"))]
    pub fn relaxed_fifo(mut self) -> Self {
        if let Stage::Unsent(backoff) = &mut self.stage {
            *backoff = Backoff::Always;
        }
        self
    }

    /// Blocks the thread until all leases are granted. In async code, await the request instead.
    ///
    /// # Errors
    ///
    /// Fails like [`Acquire::wait`](crate::Acquire::wait), and with [`Failed`](AcquireError::Failed) if the term is too short to renew this
    /// many leases. After an error, none of the leases is held.
    ///
    /// # Panics
    ///
    /// Panics if the request was already polled to completion.
    pub fn wait(self) -> Granted<K> {
        // First, as the time for the free keys counts too.
        let until = deadline_after(self.plan.limit);
        let mut rest = match self.stage {
            Stage::Unsent(Backoff::Always) if self.plan.may_wait_outside(&self.holder) => {
                return self.plan.wait_relaxed(&self.holder, until);
            }
            Stage::Unsent(_) => match self.plan.start(&self.holder) {
                Break(done) => return done,
                Continue(rest) => Composite::from_boxed(rest),
            },
            Stage::Sent(rest) => rest,
            Stage::Done => panic!("{POLLED_AGAIN}"),
        };
        rest.wait_until(until)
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
    all: AcquireAll<K>,
    has_duplicate: bool,
}

impl<K: Key, const N: usize> AcquireArray<K, N> {
    pub(in crate::leases) fn new(all: AcquireAll<K>) -> Self {
        Self { has_duplicate: all.plan.keys.len() < N, all }
    }

    /// Sets the longest time to wait, like [`AcquireAll::timeout`].
    pub fn timeout(self, limit: Duration) -> Self {
        Self { all: self.all.timeout(limit), ..self }
    }

    /// Bounds the waiters for each key, like [`AcquireAll::max_waiters`].
    pub fn max_waiters(self, limit: usize) -> Self {
        Self { all: self.all.max_waiters(limit), ..self }
    }

    /// Lets a thread wait briefly outside each queue, like [`AcquireAll::relaxed_fifo`].
    pub fn relaxed_fifo(self) -> Self {
        Self { all: self.all.relaxed_fifo(), ..self }
    }

    /// Blocks the thread until all leases are granted. In async code, await the request instead.
    ///
    /// # Errors
    ///
    /// Fails with [`DuplicateKey`](AcquireError::DuplicateKey) if two keys are equal, before it acquires any. Otherwise
    /// it fails like [`AcquireAll::wait`].
    pub fn wait(self) -> Result<[Lease<K>; N], AcquireError> {
        self.check_keys()?;
        self.all.wait().map(into_array)
    }

    fn check_keys(&self) -> Result<(), AcquireError> {
        if self.has_duplicate { Err(AcquireError::DuplicateKey) } else { Ok(()) }
    }
}

fn into_array<K: Key, const N: usize>(leases: Vec<Lease<K>>) -> [Lease<K>; N] {
    leases.try_into().expect("there is one lease for each distinct key")
}

impl<K: Key, const N: usize> Future for AcquireArray<K, N> {
    type Output = Result<[Lease<K>; N], AcquireError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.check_keys()?;
        Pin::new(&mut self.all).poll(cx).map_ok(into_array)
    }
}

impl<K: Key, const N: usize> fmt::Debug for AcquireArray<K, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AcquireArray").field(&self.all).finish()
    }
}

// The keys are never pinned.
impl<K: Key> Unpin for AcquireAll<K> {}

impl<K: Key> Future for AcquireAll<K> {
    type Output = Granted<K>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        let Self { holder, plan, stage } = self.get_mut();
        if let Stage::Unsent(_) = stage {
            *stage = Stage::Done;
            let plan = Plan { keys: plan.keys.take(), ..*plan };
            match plan.start(holder) {
                Break(done) => return Poll::Ready(done),
                Continue(rest) => *stage = Stage::Sent(Composite::from_boxed(rest)),
            }
        }
        let Stage::Sent(rest) = stage else { panic!("{POLLED_AGAIN}") };
        rest.poll(plan.limit, &holder.leases.time, cx)
    }
}

impl<K: Key> fmt::Debug for AcquireAll<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AcquireAll").field("holder", &self.holder.name).finish_non_exhaustive()
    }
}
