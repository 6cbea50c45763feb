//! Single flight: concurrent calls for one key share one execution, and a hung execution is replaced.
//!
//! Start with [`Flights`]. The [manual](crate::docs::values#single-flight) covers takeover, caching and invalidation.

// `flight` has the state of one key and explains the protocol. `caller` is the one mechanism behind `run` and `join`.

mod caller;
mod cycles;
mod error;
mod fill;
mod flight;
mod join;
mod run;
mod shared;
mod stripe;

use core::borrow::Borrow;
use core::fmt;
use core::future::{Future, IntoFuture};
use core::hash::Hash;
use core::time::Duration;
use std::borrow::Cow;

use self::caller::Caller;
pub use self::error::SharedError;
use self::fill::{complete, complete_in_place};
pub use self::join::{Follower, Join, Leader, Turn};
pub use self::run::Run;
use self::shared::Shared;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::{AcquireError, Lease, Leases};
use crate::sync::std_arc::Arc;

/// Deduplicates concurrent calls by key. Clones share the flights.
///
/// Every caller brings a closure, its *fill*. One caller, the leader, runs its fill under the key's lease, and all callers
/// get a clone of the result. If the leader is dropped, panics or hangs, exactly one waiter runs its own fill instead.
/// Nothing is spawned, so a fill can borrow from its caller. To take part without a closure, use [`join`](Self::join).
///
/// A waiter can take over only if its task polls it. The others may wait up to 100 ms for an older one that is not polled,
/// so drop a call that you no longer await. That time is on the clock of the leases: in a test, advance it by that much more.
/// In a flight that has had more than 16 waiters, a takeover wakes only the oldest two at first.
///
/// Results are not cached. To share errors too, use a `T` such as `Result<Page, SharedError>`, with [`SharedError`].
///
/// # Example
///
/// ```
/// use leasehold::Flights;
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let flights = Flights::<String, String>::with_term(Duration::from_secs(30));
/// let fetch = async |name: &'static str| {
///     tokio::task::yield_now().await;
///     format!("fetched by the {name} caller")
/// };
/// let (first, second) = tokio::join!(
///     flights.run("/index", async |_lease| fetch("first").await),
///     flights.run("/index", async |_lease| fetch("second").await),
/// );
/// assert_eq!([first?, second?], ["fetched by the first caller"; 2]);
///
/// // In a thread:
/// let page = flights.run("/about", async |_lease| "a blocking call".to_owned()).wait()?;
/// # Ok(())
/// # }
/// ```
#[doc(alias("singleflight", "request coalescing", "stampede"))]
pub struct Flights<K: Key, T> {
    shared: Arc<Shared<K, T>>,
    max_waiters: usize,
}

impl<K: Key, T: Clone + Send + Sync + 'static> Flights<K, T> {
    /// Creates a `Flights` with its own [leases](Self::leases). A fill that neither returns nor renews its lease within
    /// `term` counts as hung. The term saturates at about ten days, and must not be zero, or every call fails.
    #[must_use]
    pub fn with_term(term: Duration) -> Self {
        Self::new(&Leases::default(), "flight", term)
    }

    /// Like [`with_term`](Self::with_term), but leaders hold plain leases of `leases`, under the holder name `name`.
    /// A term that saturates becomes the longest that they allow.
    ///
    /// With [remote](Leases::on) leases, one process at a time fills a key, and shares the result with its own callers.
    ///
    /// <div class="warning">
    ///
    /// All users of `leases` share one key space. If two `Flights` use it, and the fill for order 7 asks for user 7, that
    /// fill stalls until its own lease expires. Use `with_term`, or keys that cannot collide.
    ///
    /// </div>
    #[must_use]
    pub fn new(leases: &Leases<K>, name: impl Into<Arc<str>>, term: Duration) -> Self {
        Self { shared: Shared::new(leases.clone(), name.into(), term), max_waiters: usize::MAX }
    }

    /// Makes a call fail with [`AcquireError::QueueFull`] if its flight already has `limit` waiters (default: no limit).
    ///
    /// A limit of zero is treated as one. If the leader's lease has ended and no waiter has taken over yet, one extra call
    /// is admitted so that it can take over. The setting applies to this handle and its future clones.
    #[must_use]
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.max_waiters = limit.max(1);
        self
    }

    /// Joins the key's flight, or starts one, and returns its result. `fill` runs only if this caller becomes the leader.
    ///
    /// Write the fill as `async |lease| { … }`. If you have a future, use [`run_future`](Self::run_future). To spawn the
    /// call, use [`Join::run`].
    ///
    /// The fill gets the key's lease, to [renew](Lease::renew) it during long work and to write to a
    /// [`LeasedMap`](crate::LeasedMap). If the lease expires, a waiter starts its own fill within 1.25 terms of the last
    /// renewal, and the two race:
    ///
    /// - If the successor returns first, the late fill is dropped, and its caller gets the successor's result.
    /// - If the late fill returns first, only its own caller gets that value. The work was evidently slow rather than
    ///   hung, so the successor's lease is renewed in the background, for twice as long as the late fill took.
    ///
    /// # Errors
    ///
    /// Errors of the fill are part of `T`. The call itself fails with:
    ///
    /// - [`TimedOut`](AcquireError::TimedOut) if the [timeout](Run::timeout) passes.
    /// - [`QueueFull`](AcquireError::QueueFull) if the flight is [full](Self::max_waiters).
    /// - [`Deadlock`](AcquireError::Deadlock) if it is made inside a fill that its own flight waits for, directly or
    ///   through other fills. If a call inside one of those fills has a [timeout](Run::timeout), that call fails with
    ///   `TimedOut` instead; an executor's timeout does not count. A cycle through a spawned task or a [`Leader`] is not
    ///   detected.
    /// - [`Closed`](AcquireError::Closed) after [`Leases::close`]. A running fill can still finish, and is dropped only
    ///   when the grace of a [revocation](Leases::revoke_all) ends.
    /// - Any other error of [acquiring](crate::Acquire::wait) the lease.
    ///
    /// # Panics
    ///
    /// A panic in `fill` reaches only this caller.
    pub fn run(
        &self,
        key: impl IntoKey<K>,
        fill: impl AsyncFnOnce(&mut Lease<K>) -> T,
    ) -> Run<'_, K, impl Future<Output = Result<T, AcquireError>>> {
        let key = key.into_key();
        let join = move || Caller::join(Cow::Borrowed(&self.shared), key, self.max_waiters);
        Run::new(Cow::Borrowed(self.leases()), complete(join, fill))
    }

    /// Like [`run`](Self::run), for a fill that needs no lease. `fill` is polled only if this caller becomes the leader.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Flights;
    /// use std::time::Duration;
    ///
    /// let (flights, id) = (Flights::<u64, String>::with_term(Duration::from_secs(30)), 7);
    /// let name = flights.run_future(id, async move { format!("user {id}") }).wait()?;
    /// assert_eq!(name, "user 7");
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn run_future(
        &self,
        key: impl IntoKey<K>,
        fill: impl IntoFuture<Output = T>,
    ) -> Run<'_, K, impl Future<Output = Result<T, AcquireError>>> {
        let key = key.into_key();
        let join = move || Caller::join(Cow::Borrowed(&self.shared), key, self.max_waiters);
        Run::new(Cow::Borrowed(self.leases()), complete_in_place(join, fill))
    }

    /// Joins the key's flight immediately, or starts one, and returns this caller's role. This never blocks.
    ///
    /// Both handles are `'static`, so a flight can be joined in one place and finished in another. They share flights with
    /// callers of [`run`](Self::run).
    ///
    /// A follower must be ready to lead, because the leader may be dropped or hang. Even a flight's first caller starts as a
    /// follower if it has to wait for the lease, as it does with remote leases.
    ///
    /// <div class="warning">
    ///
    /// The leader is chosen by this call, not by a poll. A task that joins a key twice and awaits the second handle first
    /// waits for itself, for up to 1.25 terms. Poll both handles together, as the example does, or use [`run`](Self::run),
    /// which joins at its first poll.
    ///
    /// </div>
    ///
    /// # Errors
    ///
    /// Fails if the flight is [full](Self::max_waiters) or the lease cannot be acquired, for example after
    /// [`Leases::close`].
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::flights::{Flights, Join, Turn};
    /// use leasehold::AcquireError;
    /// use std::time::Duration;
    ///
    /// async fn page(flights: &Flights<String, String>, path: &str) -> Result<String, AcquireError> {
    ///     let leader = match flights.join(path)? {
    ///         Join::Leader(leader) => leader,
    ///         Join::Follower(follower) => match follower.timeout(Duration::from_secs(60)).await? {
    ///             Turn::Done(page) => return Ok(page),
    ///             Turn::Leader(leader) => leader,
    ///         },
    ///     };
    ///     Ok(leader.finish(fetch(path).await))
    /// }
    /// # async fn fetch(path: &str) -> String {
    /// #     tokio::task::yield_now().await;
    /// #     format!("the page at {path}")
    /// # }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let flights = Flights::with_term(Duration::from_secs(5));
    /// let (first, second) = tokio::join!(page(&flights, "/"), page(&flights, "/"));
    /// assert_eq!([first.unwrap(), second.unwrap()], ["the page at /"; 2]);
    /// # }
    /// ```
    pub fn join(&self, key: impl IntoKey<K>) -> Result<Join<K, T>, AcquireError> {
        let shared = Cow::Owned(self.shared.clone());
        let (caller, lease) = Caller::join(shared, key.into_key(), self.max_waiters)?;
        Ok(Join::new(caller, lease))
    }

    /// Invalidates the key's running fill, so that later calls do not get its result. Call this when the source data has
    /// changed.
    ///
    /// Current callers can still get that result. Later callers wait until the fill returns or expires, and then all
    /// share one new fill, even if you call this repeatedly. Each call restarts the count of [`max_waiters`](Self::max_waiters).
    pub fn forget<Q: Hash + Eq + ?Sized>(&self, key: &Q)
    where
        K: Borrow<Q>,
    {
        self.shared.forget(key);
    }

    /// Returns the leases that leaders hold, for example to [close](Leases::close) them or to create a
    /// [`LeasedMap`](crate::LeasedMap) for fills to write to.
    #[must_use]
    pub fn leases(&self) -> &Leases<K> {
        &self.shared.leases
    }

    /// Returns the number of keys that have a flight for new callers to join.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.len()
    }

    /// Returns whether no key has a flight for new callers to join.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<K: Key, T> Clone for Flights<K, T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), ..*self }
    }
}

impl<K: Key, T> fmt::Debug for Flights<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flights")
            .field("holder", &self.shared.holder.name())
            .finish_non_exhaustive()
    }
}
