//! A request for several leases, all or none. It acquires them in an order that is the same for all holders, and
//! [keeps](Acquired) the earlier ones while it waits for the next.

use core::fmt;
use core::future::{Future, poll_fn};
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::acquire::Acquire;
use super::acquired::Acquired;
use super::composite::Composite;
use super::lease::Lease;
use crate::collections::sort::sort_by_rank;
use crate::key::Key;
use crate::leases::common::error::{AcquireError, Lost};
use crate::leases::state::HolderState;
use crate::sync::std_arc::Arc;
use crate::table::waiting::queues::MaxWaiters;

type Granted<K> = Result<Vec<Lease<K>>, AcquireError>;

/// A request for one of the leases.
pub(in crate::leases) type Next<K> =
    Pin<Box<dyn Future<Output = Result<Lease<K>, AcquireError>> + Send>>;
/// Makes a request for another kind of lease than the plain one, given its timeout.
type MakeRequest<K> = fn(&HolderState<K>, K, Option<Duration>, MaxWaiters) -> Next<K>;

/// A request without a timeout fails after so many consecutive attempts that lost a lease without ever waiting.
const OVERRUNS_MAX: u32 = 16;

/// A request for several leases, all or none: await it in a task, or [wait](Self::wait) for it in a thread. Created by
/// [`Holder::acquire_all`](crate::Holder::acquire_all) and [`Holder::exclusive_all`](crate::Holder::exclusive_all).
///
/// # Cancel safety
///
/// Dropping the request releases the leases that it has acquired so far, and leaves the queue.
///
/// Create it [outside a `select!` loop](crate::docs::mistakes#select-loops). If the loop also receives
/// [ends](crate::Leases::ends), each drop releases a key, whose end completes that branch. Such a loop spins without
/// yielding, and starves the other tasks of its thread. A remote request also needs its [round trips](Acquire#cancel-safety).
///
/// # Panics
///
/// Panics if polled after it has completed.
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct AcquireAll<K: Key = String> {
    holder: Arc<HolderState<K>>,
    /// Sorted and distinct, each with its first position in the caller's list.
    keys: Vec<(K, usize)>,
    limit: Option<Duration>,
    max_waiters: MaxWaiters,
    make: Option<MakeRequest<K>>,
    sent: Option<Composite<Vec<Lease<K>>>>,
}

impl<K: Key + Ord> AcquireAll<K> {
    pub(in crate::leases) fn new(holder: Arc<HolderState<K>>, keys: Vec<K>) -> Self {
        let mut keys: Vec<_> = keys.into_iter().zip(0..).collect();
        keys.sort_unstable();
        keys.dedup_by(|later, first| later.0 == first.0);
        Self {
            holder,
            keys,
            limit: None,
            max_waiters: MaxWaiters::UNBOUNDED,
            make: None,
            sent: None,
        }
    }

    pub(in crate::leases) fn with_requests(self, make: MakeRequest<K>) -> Self {
        Self { make: Some(make), ..self }
    }
}

impl<K: Key> AcquireAll<K> {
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
        self.limit = Some(limit);
        self
    }

    /// Applies [`Acquire::max_waiters`] to each key, when the request reaches it. If one queue is full, the keys that
    /// were acquired by then are released.
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.max_waiters = MaxWaiters::new(limit);
        self
    }

    /// Blocks the thread until all leases are granted. In async code, await the request instead.
    ///
    /// # Errors
    ///
    /// Fails like [`Acquire::wait`], and with [`Failed`](AcquireError::Failed) if the term is too short to renew this
    /// many leases. After an error, none of the leases is held.
    pub fn wait(mut self) -> Granted<K> {
        let limit = self.limit;
        self.send().0.wait(limit)
    }

    fn send(&mut self) -> (&mut Composite<Vec<Lease<K>>>, &HolderState<K>) {
        let sent = self.sent.get_or_insert_with(|| {
            let all = acquire_all(
                self.holder.clone(),
                mem::take(&mut self.keys),
                self.limit,
                (self.max_waiters, self.make),
            );
            Composite::new(all)
        });
        (sent, &self.holder)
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
        Self { has_duplicate: all.keys.len() < N, all }
    }

    /// Sets the longest time to wait, like [`AcquireAll::timeout`].
    pub fn timeout(self, limit: Duration) -> Self {
        Self { all: self.all.timeout(limit), ..self }
    }

    /// Bounds the waiters for each key, like [`AcquireAll::max_waiters`].
    pub fn max_waiters(self, limit: usize) -> Self {
        Self { all: self.all.max_waiters(limit), ..self }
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

/// Makes attempts until one ends without losing a lease.
async fn acquire_all<K: Key>(
    holder: Arc<HolderState<K>>,
    keys: Vec<(K, usize)>,
    limit: Option<Duration>,
    how: (MaxWaiters, Option<MakeRequest<K>>),
) -> Granted<K> {
    let queues = limit != Some(Duration::ZERO);
    let mut overruns = 0;
    while limit.is_some() || overruns < OVERRUNS_MAX {
        let mut acquired = Acquired::new(&holder);
        if let Ok(granted) = attempt(&holder, &keys, queues, how, &mut acquired).await {
            let mut placed: Vec<_> = keys.iter().map(|key| key.1).zip(granted?).collect();
            sort_by_rank(&mut placed, |(place, _)| *place as u64);
            // Last, so that the terms start now. If even this is slow, the first leases are about to expire.
            let clock = holder.time();
            let too_late = clock.now().saturating_add(2 * holder.terms.third);
            if placed.iter_mut().all(|(_, lease)| lease.renew().is_ok())
                && (clock.now() < too_late || keys.is_empty())
            {
                return Ok(placed.into_iter().map(|(_, lease)| lease).collect());
            }
        }
        if !queues {
            return Err(AcquireError::TimedOut);
        }
        overruns = if acquired.has_waited() { 0 } else { overruns + 1 };
        drop(acquired);
        // Lets the timeout and other tasks run.
        yield_once().await;
    }
    let reason = format!("the holder's term is too short to acquire {} leases at once", keys.len());
    Err(AcquireError::Failed(reason.into()))
}

/// Acquires the keys in order. Fails with `Lost` if an earlier lease ends meanwhile.
///
/// To save round trips, remote requests go out in windows that double while the keys are free. Requests in a window do
/// not queue, and those after a held key are dropped. So nothing is held out of order during a wait, which could deadlock.
async fn attempt<K: Key>(
    holder: &Arc<HolderState<K>>,
    keys: &[(K, usize)],
    queues: bool,
    (max_waiters, make): (MaxWaiters, Option<MakeRequest<K>>),
    acquired: &mut Acquired<'_, K>,
) -> Result<Granted<K>, Lost> {
    let request = |(key, _): &(K, usize)| {
        Acquire::new(holder.clone(), key.clone(), false).bounded(max_waiters)
    };
    let window_max = if make.is_none() { holder.backend().window() } else { 1 };
    let mut streak_start = 0;
    while acquired.len() < keys.len() {
        let rest = &keys[acquired.len()..];
        let window = (acquired.len() - streak_start).min(window_max).min(rest.len());
        if window <= 1 {
            let limit = (!queues).then_some(Duration::ZERO);
            let granted = match make {
                Some(make) => {
                    acquired.during(make(holder, rest[0].0.clone(), limit, max_waiters)).await
                }
                None => {
                    acquired
                        .during(limit.into_iter().fold(request(&rest[0]), Acquire::timeout))
                        .await
                }
            };
            match granted? {
                Ok(lease) => acquired.push(lease)?,
                Err(error) => return Ok(Err(error)),
            }
            continue;
        }
        let sent: Vec<_> = rest[..window].iter().map(|key| send(request(key).if_free())).collect();
        for response in sent {
            let Ok(lease) = acquired.during(response).await? else {
                // The key is busy, or the request failed. Reset the window to one, so that the next round asks for this
                // key alone, and then queues for it or returns the error.
                streak_start = acquired.len();
                break;
            };
            acquired.push(lease)?;
        }
    }
    Ok(Ok(acquired.take()))
}

/// Sends a request now, and returns a future for its result.
pub(in crate::leases) fn send<K: Key>(
    mut request: Acquire<K>,
) -> impl Future<Output = Result<Lease<K>, AcquireError>> {
    let first = Pin::new(&mut request).poll(&mut Context::from_waker(Waker::noop()));
    async move {
        match first {
            Poll::Ready(result) => result,
            Poll::Pending => request.await,
        }
    }
}

/// Lets other tasks run: it is ready at the second poll, for which it wakes its task.
pub(crate) async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

// The keys are never pinned.
impl<K: Key> Unpin for AcquireAll<K> {}

impl<K: Key> Future for AcquireAll<K> {
    type Output = Granted<K>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Granted<K>> {
        let limit = self.limit;
        let (sent, holder) = self.get_mut().send();
        sent.poll(limit, &holder.leases.time, cx)
    }
}

impl<K: Key> fmt::Debug for AcquireAll<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AcquireAll").field("holder", &self.holder.name).finish_non_exhaustive()
    }
}
