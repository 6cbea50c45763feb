//! The holder of leases: it makes requests, and can end all that it has.
#![cfg_attr(
    not(all(feature = "jobs", feature = "patterns")),
    allow(dead_code, reason = "the job queue and the patterns use the rest")
)]

use core::fmt;
use core::mem::ManuallyDrop;

use super::acquire::Acquire;
use super::acquire_all::{AcquireAll, AcquireArray};
use super::key_order::{KeyArray, KeyOrder};
use super::lease::Lease;
use crate::id::Token;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::common::error::AcquireError;
use crate::leases::state::{HolderState, Tenure};
use crate::sync::std_arc::Arc;

/// A named worker, node or actor that acquires leases, all with the same term (TTL). Created by
/// [`Leases::holder`](crate::Leases::holder).
///
/// Clones are the same holder. Dropping a holder does not end its leases; [`end`](Self::end) does.
///
/// # Example
///
/// ```
/// use leasehold::Leases;
/// use std::time::Duration;
///
/// let leases = Leases::new(); // Create one at startup.
/// let me = leases.holder("worker 7", Duration::from_secs(30));
/// let mut lease = me.acquire("report").wait()?;
/// lease.renew()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Holder<K: Key = String> {
    state: ManuallyDrop<Arc<HolderState<K>>>,
}

impl<K: Key> Clone for Holder<K> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

impl<K: Key> Holder<K> {
    pub(in crate::leases) fn new(state: Arc<HolderState<K>>) -> Self {
        Self { state: ManuallyDrop::new(state) }
    }

    #[inline(always)]
    pub(in crate::leases) fn state(&self) -> &HolderState<K> {
        &self.state
    }

    /// Returns whether the requests of two threads have ever collided in this holder.
    pub(crate) fn is_contended(&self) -> bool {
        self.state.lanes().is_some()
    }

    /// Returns whether a collision has split the holder, for models.
    #[cfg(leasehold_loom)]
    #[doc(hidden)]
    #[must_use]
    pub fn has_lanes(&self) -> bool {
        self.state.lanes().is_some()
    }

    /// Returns a request for the lease on a key. Await it in a task, or call [`wait`](Acquire::wait) in a thread.
    ///
    /// The request waits until the key is free. To bound the wait, use [`timeout`](Acquire::timeout). A holder has no
    /// `try_acquire`: add [`if_free`](Acquire::if_free), as in `acquire(key).if_free().wait()`, which fails if the key is held.
    ///
    /// This is a plain lease. It does not conflict with the key's [permits](Self::permit). If the key also has readers,
    /// use [`RwLeases`](crate::RwLeases) for both them and its writers.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// let me = Leases::new().holder("worker 7", Duration::from_secs(30));
    /// let lease = me.acquire("report").await?;
    /// assert_eq!(lease.key(), "report");
    /// # Ok::<(), leasehold::AcquireError>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn acquire(&self, key: impl IntoKey<K>) -> Acquire<K> {
        // The reference first: its atomic increment would wait for the stores that copy the key.
        Acquire::new(self.state.lane(), key.into_key(), false)
    }

    /// Acquires a resource if it is free. If [nothing else](crate::Leases::unshared) can want it, this makes no
    /// request, and the lease has the token that the caller gives it.
    pub(crate) fn claim(&self, key: &K, token: Token) -> Result<Lease<K>, AcquireError> {
        let holder = &self.state;
        let Some(unshared) = &holder.leases.unshared else {
            return self.acquire(key.clone()).if_free().wait();
        };
        holder.leases.start_sweeper()?;
        // The user's code may take long, and the term counts from the grant.
        let key = key.clone();
        let term = holder.time().term_ticks(holder.terms.granted)?;
        let lease = unshared.grant(token, holder.time().now(), term);
        Ok(Lease::new(Tenure::unshared(holder.lane(), key, lease)))
    }

    /// Acquires a resource that [nothing else](crate::Leases::unshared) can want, at a tick, and takes the key. This
    /// runs no code of the user's, so it can be called under a lock. `None`: nothing has changed, and the caller uses
    /// [`claim`](Self::claim).
    pub(crate) fn claim_now(
        &self,
        key: &mut Option<K>,
        token: Token,
        now: u64,
    ) -> Option<Lease<K>> {
        let holder = &self.state;
        if key.is_none() || !holder.time().is_swept() {
            return None;
        }
        let term = holder.time().term_ticks(holder.terms.granted).ok()?;
        let (unshared, key) = (holder.leases.unshared.as_ref()?, key.take()?);
        Some(Lease::new(Tenure::unshared(holder.lane(), key, unshared.grant(token, now, term))))
    }

    /// Returns a request for leases on several keys, all or none. The leases are returned in the order of `keys`, and a
    /// repeated key is acquired once. For exactly one lease per key, use [`acquire_array`](Self::acquire_array).
    ///
    /// Such requests cannot deadlock with each other, because each acquires its keys in `Ord` order. While it waits for
    /// a key, it keeps those that it already has as [idle leases](crate::docs::holding#idle-leases), and starts again if it
    /// loses one. Holders that acquire keys one by one in another order can still deadlock with it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let me = Leases::new().holder("teller", Duration::from_secs(5));
    /// let leases = me.acquire_all(["to", "from"]).wait()?;
    /// assert_eq!((leases[0].key().as_str(), leases[1].key().as_str()), ("to", "from"));
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn acquire_all<Q: IntoKey<K>>(&self, keys: impl IntoIterator<Item = Q>) -> AcquireAll<K>
    where
        K: Ord,
    {
        let keys = KeyOrder::new(keys.into_iter().map(IntoKey::into_key));
        AcquireAll::new(self.state.lane(), keys)
    }

    /// Like [`acquire_all`](Self::acquire_all), but returns an array with one lease for each key. If two keys are equal,
    /// the request fails with [`AcquireError::DuplicateKey`].
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{AcquireError, Leases};
    /// use std::time::Duration;
    ///
    /// let me = Leases::new().holder("teller", Duration::from_secs(5));
    /// let [from, to] = me.acquire_array(["bob", "ann"]).wait()?;
    /// assert_eq!([from.key(), to.key()], ["bob", "ann"]);
    /// assert_eq!(me.acquire_array(["cat", "cat"]).wait().unwrap_err(), AcquireError::DuplicateKey);
    /// # Ok::<(), AcquireError>(())
    /// ```
    pub fn acquire_array<Q: IntoKey<K>, const N: usize>(&self, keys: [Q; N]) -> AcquireArray<K, N>
    where
        K: Ord,
    {
        let keys = KeyArray::new(keys.map(IntoKey::into_key));
        AcquireArray::new(self.state.lane(), keys)
    }

    /// Returns a request like [`acquire`](Self::acquire) that also takes the key over from a holder of the same name. A
    /// restarted worker uses this to avoid waiting for its previous lease to expire.
    ///
    /// The previous lease ends with [`Cause::Taken`](crate::Cause::Taken), and the new one has a larger token. Waiters
    /// keep their places in the queue. There are two exceptions: a lease that is being revoked is not taken over, and
    /// about once in 4,000 grants of a key in a table, its waiters are served first.
    ///
    /// Concurrent workers must have different names, or they keep taking the lease from each other.
    ///
    /// With [remote leases](crate::Leases::on):
    ///
    /// - This does not wait for the former holder to find out. If that process is alive but cut off, its checks succeed for
    ///   up to [`Timing::keeps`](crate::grantor::Timing::keeps). Fencing tokens still protect writes.
    /// - A [pinned](crate::docs::reads#pinned-leases) lease, which may serve reads, is revoked instead. The request waits
    ///   for its end at the front of the queue, and cancelling it does not undo the revocation. With
    ///   [`if_free`](Acquire::if_free), the request fails and revokes nothing.
    /// - If the network delays or repeats the request, it can also take the key from a later lease of the same name, even
    ///   after it was cancelled.
    /// - On a grantor without [`pins`](crate::grantor::Grantor::pins), this is the same as `acquire`.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let mut old = leases.holder("node 1", Duration::from_secs(30)).acquire("shard").wait()?;
    /// let new = leases.holder("node 1", Duration::from_secs(30)).reacquire("shard").wait()?;
    /// assert_eq!(old.renew().unwrap_err().cause, Cause::Taken);
    /// assert!(new.token() > old.token());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn reacquire(&self, key: impl IntoKey<K>) -> Acquire<K> {
        Acquire::new(self.state.lane(), key.into_key(), true)
    }

    /// Ends the holder permanently. Its waiting and future requests fail. Then its leases end with
    /// [`Cause::HolderEnded`](crate::Cause::HolderEnded) and pass to their next waiters.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{AcquireError, Leases};
    /// use std::time::Duration;
    ///
    /// let me = Leases::new().holder("worker 7", Duration::from_secs(30));
    /// let lease = me.acquire("report").wait()?;
    /// me.end();
    /// assert!(lease.check().is_err());
    /// assert_eq!(me.acquire("report").wait().unwrap_err(), AcquireError::HolderEnded);
    /// # Ok::<(), AcquireError>(())
    /// ```
    pub fn end(&self) {
        self.state.end();
    }

    /// Refuses the requests that wait, with [`AcquireError::HolderEnded`]. Leases and later requests go on.
    pub(crate) fn refuse_waiting(&self) {
        self.state.refuse_waiting();
    }

    /// Returns the holder's name, which appears in logs and errors and is compared by [`reacquire`](Self::reacquire).
    #[must_use]
    pub fn name(&self) -> &str {
        &self.state.name
    }
}

impl<K: Key> Drop for Holder<K> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: the field is not used again.
        unsafe { ManuallyDrop::take(&mut self.state) }.release();
    }
}

impl<K: Key> fmt::Debug for Holder<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holder").field("name", &self.name()).finish_non_exhaustive()
    }
}
