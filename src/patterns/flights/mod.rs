//! Single flight: concurrent calls for one key share one execution, and a hung execution is replaced.
//!
//! Start with [`Flights`]. The [manual](crate::docs::values#single-flight) covers caching and invalidation.

mod caller;
mod run;

use core::borrow::Borrow;
use core::fmt;
use core::future::{Future, poll_fn};
use core::hash::Hash;
use core::pin::pin;
use core::task::Poll;
use core::time::Duration;

use self::caller::{Caller, Shared, Turn};
pub use self::run::Run;
use super::striped::Striped;
use crate::holder::{AcquireError, Lease, Leases};
use crate::store::into_key::IntoKey;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

/// Deduplicates concurrent calls by key. Clones share the flights.
///
/// Every caller brings a closure, its *fill*. One caller, the leader, runs its fill under the key's lease, and all callers
/// get a clone of the result. If the leader is dropped, panics or hangs, exactly one waiter runs its own fill instead.
/// Nothing is spawned, so a fill can borrow from its caller.
///
/// Results are not cached. To share errors too, use a `T` such as `Result<Page, Arc<Error>>`.
///
/// # Example
///
/// ```
/// use leasehold::{Flights, Leases};
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let flights = Flights::new(&Leases::new(), "fetcher", Duration::from_secs(30));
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
    leases: Leases<K>,
    shared: Arc<Shared<K, T>>,
    max_waiters: usize,
}

impl<K: Key, T: Clone + Send + Sync + 'static> Flights<K, T> {
    /// Returns flights whose leaders hold plain leases of `leases`, under the holder name `name`. A fill that neither
    /// returns nor renews its lease within `term` has hung.
    ///
    /// With [remote](Leases::on) leases, one process at a time fills a key, and shares the result with its own callers.
    #[must_use]
    pub fn new(leases: &Leases<K>, name: impl Into<Arc<str>>, term: Duration) -> Self {
        let shared = Shared { holder: leases.holder(name, term), stripes: Striped::default() };
        Self { leases: leases.clone(), shared: Arc::new(shared), max_waiters: usize::MAX }
    }

    /// Makes a call fail with [`AcquireError::QueueFull`] if its flight already has `limit` waiters (default: no limit).
    ///
    /// Zero counts as one, because only a waiter can replace a hung leader. The setting applies to this handle and its
    /// future clones.
    #[must_use]
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.max_waiters = limit.max(1);
        self
    }

    /// Joins the key's flight, or starts one, and returns its result. `fill` runs only if this caller becomes the leader.
    ///
    /// The fill gets the key's lease, to [renew](Lease::renew) it during long work and to write to a
    /// [`LeasedMap`](crate::LeasedMap). If the lease expires, a waiter starts its fill within 1.25 terms of the last
    /// renewal. The late fill keeps running until the flight has a result, which its caller then gets too. If the late
    /// fill returns first, only its own caller gets that value.
    ///
    /// # Errors
    ///
    /// Fails if the [timeout](Run::timeout) passes, the flight is [full](Self::max_waiters), or the lease cannot be
    /// acquired, for example after [`Leases::close`]. Errors of the fill are part of `T`.
    ///
    /// # Panics
    ///
    /// A panic in `fill` reaches only this caller.
    ///
    /// # Example
    ///
    /// See [`Flights`].
    pub fn run(
        &self,
        key: impl IntoKey<K>,
        fill: impl AsyncFnOnce(&mut Lease<K>) -> T,
    ) -> Run<'_, K, impl Future<Output = Result<T, AcquireError>>> {
        Run::new(&self.leases, self.call(key.into_key(), fill))
    }

    async fn call(
        &self,
        key: K,
        fill: impl AsyncFnOnce(&mut Lease<K>) -> T,
    ) -> Result<T, AcquireError> {
        let mut caller = Caller::join(&self.shared, key, self.max_waiters)?;
        let mut lease = match poll_fn(|cx| caller.poll_turn(cx.waker())).await? {
            Turn::Lead(lease) => lease,
            Turn::Done(result) => return Ok(Arc::unwrap_or_clone(result)),
        };
        let filled = {
            let mut fill = pin!(fill(&mut lease));
            let first = poll_fn(|cx| match fill.as_mut().poll(cx) {
                Poll::Ready(value) => Poll::Ready(Ok(value)),
                Poll::Pending => caller.poll_result(cx.waker()).map(Err),
            });
            first.await
        };
        Ok(match filled {
            Ok(value) => caller.finish(lease, value),
            Err(of_successor) => Arc::unwrap_or_clone(of_successor),
        })
    }

    /// Makes later calls for the key start a new flight. Call it when the source has changed, so that they do not get
    /// the result of a fill that read it earlier.
    ///
    /// Current callers still get the old flight's result. Fills of one key never overlap while their leases are valid, so
    /// the new flight waits for the old fill to return or expire.
    pub fn forget<Q: Hash + Eq + ?Sized>(&self, key: &Q)
    where
        K: Borrow<Q>,
    {
        let stripes = &self.shared.stripes;
        let hash = stripes.hash(key);
        let _removed = stripes.get(hash).lock().open.remove(hash, |open| open.0.borrow() == key);
    }

    /// Returns the number of keys that have a flight for new callers to join.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.stripes.iter().map(|stripe| stripe.lock().open.iter().count()).sum()
    }

    /// Returns whether no key has a flight for new callers to join.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<K: Key, T> Clone for Flights<K, T> {
    fn clone(&self) -> Self {
        Self { leases: self.leases.clone(), shared: self.shared.clone(), ..*self }
    }
}

impl<K: Key, T> fmt::Debug for Flights<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flights")
            .field("holder", &self.shared.holder.name())
            .finish_non_exhaustive()
    }
}
