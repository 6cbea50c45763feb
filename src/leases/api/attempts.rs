//! How a request for several leases gets them: in an order that is the same for all holders, so without deadlock.
//!
//! 1. [`start_with`] acquires a few keys of this process while they are free. Most requests end here, without a future.
//! 2. [`Plan::attempt`] continues from there, and [keeps](Acquired) the earlier leases while it waits for the next.
//! 3. The loop in [`Plan::into_rest`] renews them all. If one was lost, it releases the others and makes another attempt.
//!
//! A thread makes its first attempt in [`blocking`](super::blocking).

use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::acquire::Acquire;
use super::acquired::{Acquired, CLOCK_EVERY};
use super::composite::{BoxedRequest, yield_once};
use super::key_order::{KeyOrder, SortedKeys};
use super::lease::Lease;
use super::progress::Progress::{self, Done, Pending};
use crate::key::Key;
use crate::leases::common::error::{AcquireError, Lost};
use crate::leases::fast_path::acquire::{self, Started};
use crate::leases::state::HolderState;
use crate::sync::convoy::Backoff;
use crate::sync::std_arc::Arc;
use crate::timers::TimeoutAt;
use crate::wait_queue::MaxWaiters;

/// A request without a timeout fails after so many consecutive attempts that lost a lease without ever waiting.
const OVERRUNS_MAX: u32 = 16;

pub(super) type Granted<K> = Result<Vec<Lease<K>>, AcquireError>;

/// Like [`Granted`], with the leases in the same kind of container as the keys.
pub(super) type GrantedFor<K, Keys> = Result<<Keys as SortedKeys<K>>::Each<Lease<K>>, AcquireError>;

/// A request for one key after its first poll: its result, or else the request.
pub(in crate::leases) type Asked<K> = Progress<Result<Lease<K>, AcquireError>, Next<K>>;

/// The requests for another kind of lease than the plain one.
pub(in crate::leases) struct OtherKind<K: Key> {
    /// Asks for one key, given the timeout, and queues for it if it is held.
    pub(in crate::leases) ask: fn(&HolderState<K>, K, Option<Duration>, MaxWaiters) -> Asked<K>,
    /// Tries a key of this process once, and does not queue.
    pub(in crate::leases) start: fn(&HolderState<K>, K) -> Result<Started<K>, AcquireError>,
}

/// The request for the next key. It is queued or sent, and gets its waker with the next poll.
pub(in crate::leases) enum Next<K: Key> {
    Plain(Acquire<K>),
    Other(Pin<Box<dyn Future<Output = Result<Lease<K>, AcquireError>> + Send>>),
}

impl<K: Key> Future for Next<K> {
    type Output = Result<Lease<K>, AcquireError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Plain(request) => request.poll_sent(cx),
            Self::Other(request) => request.as_mut().poll(cx),
        }
    }
}

/// Which kind of leases a request wants, and how it waits for them.
pub(super) struct Plan<K: Key> {
    pub(super) limit: Option<Duration>,
    pub(super) max_waiters: MaxWaiters,
    /// Only for a thread. A task always queues at once.
    pub(super) backoff: Backoff,
    /// `None` for plain leases.
    pub(super) other: Option<&'static OtherKind<K>>,
}

impl<K: Key> Clone for Plan<K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K: Key> Copy for Plan<K> {}

/// Why an attempt has not got all leases.
pub(super) enum Setback {
    /// An earlier lease has ended meanwhile. Another attempt may succeed.
    LeaseLost,
    /// The request for a key has failed, and so does the request for all.
    Failed(AcquireError),
}

impl From<Lost> for Setback {
    #[inline]
    fn from(_: Lost) -> Self {
        Self::LeaseLost
    }
}

impl From<AcquireError> for Setback {
    #[inline]
    fn from(error: AcquireError) -> Self {
        Self::Failed(error)
    }
}

/// Acquires keys for as long as `ask` completes. If that decides the request, passes the result to `done`. Otherwise passes
/// the keys and the leases so far to `rest`, with the request that `ask` has returned.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn start_with<K: Key, Keys: SortedKeys<K>, Request, R>(
    holder: &HolderState<K>,
    keys: Keys,
    ask: impl Fn(&K) -> Progress<Result<Lease<K>, AcquireError>, Request>,
    done: impl FnOnce(GrantedFor<K, Keys>) -> R,
    rest: impl FnOnce(KeyOrder<K>, Vec<Lease<K>>, Option<Request>) -> R,
) -> R {
    let mut leases = keys.room();
    let mut next = None;
    // Remote keys are requested in windows, and many keys need renewals on the way.
    if holder.leases.remote().is_none() && keys.sorted().len() < CLOCK_EVERY {
        for (key, position) in keys.sorted() {
            match ask(key) {
                Done(Ok(lease)) => Keys::add(&mut leases, *position, lease),
                Done(Err(error)) => return done(Err(error)),
                Pending(request) => {
                    next = Some(request);
                    break;
                }
            }
        }
        if next.is_none() && are_fresh(holder, Keys::items(&leases)) {
            return done(Ok(keys.finish(leases)));
        }
    }
    let (keys, leases) = keys.into_order(leases);
    rest(keys, leases, next)
}

impl<K: Key> Plan<K> {
    /// Begins the first attempt. Returns the result, or else the rest of the request, which the caller polls at once.
    #[inline]
    pub(super) fn start<Keys: SortedKeys<K>>(
        &self,
        holder: &Arc<HolderState<K>>,
        keys: Keys,
    ) -> Progress<GrantedFor<K, Keys>, BoxedRequest<Vec<Lease<K>>>> {
        start_with(
            holder,
            keys,
            |key| self.ask(holder, key, || self.limit),
            Done,
            |keys, leases, next| {
                let timeout = TimeoutAt::start(holder.time(), self.limit);
                Pending(self.into_rest(holder, keys, leases, next, timeout))
            },
        )
    }

    /// Returns a request that makes attempts until one ends without losing a lease. The first continues from `leases`
    /// and `next`. Only a task has a `timeout`, as a thread measures its own.
    #[inline(never)]
    pub(super) fn into_rest(
        self,
        holder: &Arc<HolderState<K>>,
        keys: KeyOrder<K>,
        mut leases: Vec<Lease<K>>,
        mut next: Option<Next<K>>,
        timeout: Option<TimeoutAt>,
    ) -> BoxedRequest<Vec<Lease<K>>> {
        let holder = holder.clone();
        // An `async fn` would store its arguments twice, and a future of over 1 KiB is slower to allocate.
        Box::pin(async move {
            let mut overruns = 0;
            while self.limit.is_some() || overruns < OVERRUNS_MAX {
                let mut acquired = Acquired::new(&holder, mem::take(&mut leases));
                let attempt = self.attempt(&holder, &keys, &mut acquired, &mut next, timeout);
                match attempt.await {
                    Ok(mut all) => {
                        keys.restore(&mut all);
                        // Last, so that the terms start now.
                        if renew_in_time(&holder, &mut all) {
                            // As in `SortedKeys::finish`.
                            drop(keys);
                            return Ok(all);
                        }
                    }
                    Err(Setback::Failed(error)) => return Err(error),
                    Err(Setback::LeaseLost) => {}
                }
                if self.limit == Some(Duration::ZERO) {
                    return Err(AcquireError::TimedOut);
                }
                overruns = if acquired.has_waited() { 0 } else { overruns + 1 };
                drop(acquired);
                // Lets the timeout and other tasks run.
                yield_once().await;
            }
            let count = keys.len();
            let reason =
                format!("the holder's term is too short to acquire {count} leases at once");
            Err(AcquireError::Failed(reason.into()))
        })
    }

    /// Acquires the remaining keys in order.
    ///
    /// To save round trips, remote requests go out in windows that double while the keys are free. Requests in a window do
    /// not queue, and those after a held key are dropped. So nothing is held out of order during a wait, which could deadlock.
    async fn attempt(
        &self,
        holder: &Arc<HolderState<K>>,
        keys: &KeyOrder<K>,
        acquired: &mut Acquired<'_, K>,
        next: &mut Option<Next<K>>,
        timeout: Option<TimeoutAt>,
    ) -> Result<Vec<Lease<K>>, Setback> {
        let rest = || timeout.map(|it| it.rest(holder.time())).or(self.zero_timeout());
        let window_max = if self.other.is_none() { holder.backend().window() } else { 1 };
        let mut streak_start = 0;
        while let Some(key) = keys.get(acquired.len()) {
            let done = acquired.len();
            let window = (done - streak_start).min(window_max).min(keys.len() - done);
            if window <= 1 {
                // Only keys of this process come with `next`, and they have no window.
                let granted = match next.take().map_or_else(|| self.ask(holder, key, rest), Pending)
                {
                    Done(granted) => granted,
                    Pending(ref mut request) => acquired.wait_for(request).await?,
                };
                acquired.push(granted?)?;
                continue;
            }
            let mut sent = Vec::with_capacity(window);
            for key in keys.range(done..done + window) {
                sent.push(self.ask_plain(holder, key, Acquire::if_free));
            }
            for asked in sent {
                let granted = match asked {
                    Done(granted) => granted,
                    Pending(mut request) => acquired.during(&mut request).await?,
                };
                let Ok(lease) = granted else {
                    // The key is busy, or the request failed. Reset the window to one, so that the next round asks for this
                    // key alone, and then queues for it or returns the error.
                    streak_start = acquired.len();
                    break;
                };
                acquired.push(lease)?;
            }
        }
        Ok(acquired.take())
    }

    /// Asks for one key, and queues for it if it is held. `timeout` returns what is left of the limit.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask(
        &self,
        holder: &Arc<HolderState<K>>,
        key: &K,
        timeout: impl FnOnce() -> Option<Duration>,
    ) -> Asked<K> {
        match self.other {
            Some(other) => (other.ask)(holder, key.clone(), timeout(), self.max_waiters),
            None => {
                self.ask_plain(holder, key, |it| timeout().into_iter().fold(it, Acquire::timeout))
            }
        }
    }

    /// Returns a thread's timeout for one key, which can only be zero. It measures any other for all keys together.
    pub(super) fn zero_timeout(&self) -> Option<Duration> {
        self.limit.filter(Duration::is_zero)
    }

    /// Asks for a plain lease. `configure` sets what the request does if the key is held.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask_plain(
        &self,
        holder: &Arc<HolderState<K>>,
        key: &K,
        configure: impl FnOnce(Acquire<K>) -> Acquire<K>,
    ) -> Asked<K> {
        match acquire::start_inline::<K, false>(holder.clone(), key.clone()) {
            Started::Held(held) => Done(Ok(Lease::new(held))),
            Started::Pending(start) => {
                Acquire::resume(start, |it| configure(it.bounded(self.max_waiters)))
                    .map_pending(Next::Plain)
            }
        }
    }
}

/// Returns whether each lease has a whole term left. The thread may have paused since a grant, or a lease may have been revoked.
#[inline(always)]
pub(super) fn are_fresh<'a, K: Key>(
    holder: &HolderState<K>,
    mut leases: impl Iterator<Item = &'a Lease<K>>,
) -> bool {
    let now = holder.time().now();
    leases.all(|lease| lease.tenure().is_fresh_at(now))
}

/// Renews the leases. Returns `false` if one is lost, or if this was so slow that the first ones are about to expire.
pub(super) fn renew_in_time<K: Key>(holder: &HolderState<K>, leases: &mut [Lease<K>]) -> bool {
    let clock = holder.time();
    let too_late = clock.now().saturating_add(2 * holder.terms.third);
    leases.iter_mut().all(|lease| lease.renew().is_ok())
        && (clock.now() < too_late || leases.is_empty())
}
