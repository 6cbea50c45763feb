//! The handles of a caller that brings no closure.

use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;
use std::borrow::Cow;

use super::caller::{Caller, Late, Outcome};
use super::cycles::TimeoutScope;
use super::fill::complete;
use super::run::Run;
use crate::key::Key;
use crate::leases::{AcquireError, Lease};
use crate::sync::block_on::block_until;
use crate::sync::std_arc::Arc;
use crate::timers::Timeout;

/// A caller's role in a flight. Returned by [`Flights::join`](super::Flights::join).
#[must_use = "dropping it leaves the flight"]
pub enum Join<K: Key, T: 'static> {
    /// This caller must produce the result.
    Leader(Leader<K, T>),
    /// This caller waits for the result, or for its turn to lead.
    Follower(Follower<K, T>),
}

impl<K: Key, T: Clone + Send + Sync + 'static> Join<K, T> {
    pub(super) fn new(caller: Caller<'static, K, T>, lease: Option<Lease<K>>) -> Self {
        match lease {
            Some(lease) => Self::Leader(Leader { caller, lease }),
            None => Self::Follower(Follower { caller: Some(caller), timeout: Timeout::default() }),
        }
    }

    /// Continues like [`Flights::run`](super::Flights::run), in a future that borrows neither the flights nor the key.
    ///
    /// # Panics
    ///
    /// Panics if this is a follower that was already awaited to its end.
    ///
    /// # Example
    ///
    /// A spawned fill keeps running when its caller times out:
    ///
    /// ```
    /// use leasehold::Flights;
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let flights = Flights::<String, String>::with_term(Duration::from_secs(30));
    /// let path = String::from("/index");
    /// let task = tokio::spawn(flights.join(path.as_str())?.run(async |lease| format!("GET {}", lease.key())));
    /// let page = tokio::time::timeout(Duration::from_secs(60), task).await???;
    /// assert_eq!(page, "GET /index");
    /// # Ok(())
    /// # }
    /// ```
    pub fn run(
        self,
        fill: impl AsyncFnOnce(&mut Lease<K>) -> T,
    ) -> Run<'static, K, impl Future<Output = Result<T, AcquireError>>> {
        let (caller, lease) = match self {
            Self::Leader(Leader { caller, lease }) => (caller, Some(lease)),
            Self::Follower(follower) => (follower.caller.expect(POLLED_AFTER_READY), None),
        };
        Run::new(Cow::Owned(caller.leases().clone()), complete(|| Ok((caller, lease)), fill))
    }
}

/// The caller that holds the key's lease, and must [finish](Self::finish) the flight.
///
/// If it is dropped, a follower takes over immediately. If it neither finishes nor renews its [lease](Self::lease_mut),
/// a follower takes over within 1.25 terms. See [`Flights::join`](super::Flights::join) for an example.
#[must_use = "dropping it hands the flight to a follower"]
pub struct Leader<K: Key, T: 'static> {
    caller: Caller<'static, K, T>,
    lease: Lease<K>,
}

impl<K: Key, T: Clone + Send + Sync + 'static> Leader<K, T> {
    /// Gives `value` to the flight's callers, releases the lease, and returns the flight's result.
    ///
    /// The first leader to finish decides the result, even if its lease has ended. So this returns the value of a
    /// successor that was faster, and otherwise `value`. To keep a failure from the other callers, drop the leader instead.
    pub fn finish(self, value: T) -> T {
        self.caller.finish(self.lease, value, Late::Share)
    }

    /// Returns the key's lease, for example to write to a [`LeasedMap`](crate::LeasedMap).
    pub fn lease(&self) -> &Lease<K> {
        &self.lease
    }

    /// Returns the key's lease, to [renew](Lease::renew) it during long work.
    pub fn lease_mut(&mut self) -> &mut Lease<K> {
        &mut self.lease
    }
}

/// A caller that waits for its [`Turn`]. Await it in a task, or [wait](Self::wait) for it in a thread.
///
/// It gets the flight's result even if that arrives before its first poll. See [`Flights::join`](super::Flights::join)
/// for an example.
///
/// # Cancel safety
///
/// Dropping it leaves the flight, and affects no other caller.
///
/// # Panics
///
/// Panics if it is polled after it was ready.
#[must_use = "dropping it leaves the flight"]
pub struct Follower<K: Key, T: 'static> {
    /// `None` once it was ready.
    caller: Option<Caller<'static, K, T>>,
    timeout: Timeout,
}

const POLLED_AFTER_READY: &str = "a follower was polled after it was ready";

/// How the wait of a [`Follower`] ends.
#[must_use = "a leader that is dropped hands the flight to a follower"]
#[derive(Debug)]
pub enum Turn<K: Key, T: 'static> {
    /// A leader has finished with this result.
    Done(T),
    /// This caller was granted the key's lease, and must produce the result.
    Leader(Leader<K, T>),
}

impl<K: Key, T: Clone + Send + Sync + 'static> Follower<K, T> {
    /// Sets the longest time to wait, from the first poll on (default: no limit). The wait then fails with
    /// [`AcquireError::TimedOut`], and the leader continues.
    ///
    /// A task measures the time by the clock of the leases, and [`wait`](Self::wait) by the system clock.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Blocks the thread until there is a result or this caller leads. In async code, await the follower instead.
    ///
    /// # Errors
    ///
    /// Fails if the [timeout](Self::timeout) passes, if fills would wait for each other forever, or if the lease cannot
    /// be acquired, for example after [`Leases::close`](crate::Leases::close).
    pub fn wait(mut self) -> Result<Turn<K, T>, AcquireError> {
        let _scope = TimeoutScope::blocking(self.timeout.limit);
        let until = self.timeout.take_deadline();
        let turn = poll_fn(|cx| Pin::new(&mut self).poll(cx));
        block_until(pin!(turn), until).unwrap_or(Err(AcquireError::TimedOut))
    }
}

// Nothing in it is pinned.
impl<K: Key, T: 'static> Unpin for Follower<K, T> {}

impl<K: Key, T: Clone + Send + Sync + 'static> Future for Follower<K, T> {
    type Output = Result<Turn<K, T>, AcquireError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        // Taken out, so that it leaves the flight when it is ready or panics, even if this future is kept.
        let mut caller = this.caller.take().expect(POLLED_AFTER_READY);
        let _scope = TimeoutScope::polling(this.timeout.limit);
        let turn = match caller.poll_turn(cx.waker()) {
            Poll::Ready(outcome) => outcome.map(|outcome| match outcome {
                Outcome::Lead(lease) => Turn::Leader(Leader { caller, lease }),
                Outcome::Done(result) => Turn::Done(Arc::unwrap_or_clone(result)),
            }),
            Poll::Pending if this.timeout.poll(caller.leases().timebase(), cx).is_ready() => {
                Err(AcquireError::TimedOut)
            }
            Poll::Pending => {
                this.caller = Some(caller);
                return Poll::Pending;
            }
        };
        this.timeout = Timeout::default();
        Poll::Ready(turn)
    }
}

impl<K: Key, T: 'static> fmt::Debug for Join<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(leader) => leader.fmt(f),
            Self::Follower(follower) => follower.fmt(f),
        }
    }
}

impl<K: Key, T: 'static> fmt::Debug for Leader<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leader").field("lease", &self.lease).finish_non_exhaustive()
    }
}

impl<K: Key, T: 'static> fmt::Debug for Follower<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower").field("timeout", &self.timeout.limit).finish_non_exhaustive()
    }
}
