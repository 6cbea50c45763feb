//! The holder of leases: it makes requests, and can end all that it has.

use core::fmt;

use super::acquire::Acquire;
use super::acquire_all::{AcquireAll, AcquireArray};
use super::error::AcquireError;
use super::lease::Lease;
use super::state::{HolderState, Tenure};
use crate::id::Token;
use crate::store::into_key::IntoKey;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;

/// A worker, a node or an actor that holds leases, all of them for the same term. Made by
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
/// let leases = Leases::new(); // One for the program.
/// let me = leases.holder("worker 7", Duration::from_secs(30));
/// let mut lease = me.acquire("report").wait()?;
/// lease.renew()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Holder<K: Key = String> {
    state: Arc<HolderState<K>>,
}

impl<K: Key> Clone for Holder<K> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

impl<K: Key> Holder<K> {
    pub(super) fn new(state: Arc<HolderState<K>>) -> Self {
        Self { state }
    }

    #[inline(always)]
    pub(super) fn state(&self) -> &HolderState<K> {
        &self.state
    }

    /// Returns a request for a lease on a resource: await it, or [wait](Acquire::wait) for it. It waits until no other
    /// request holds the resource. `acquire(key).if_free().wait()` does not wait: see [`if_free`](Acquire::if_free).
    ///
    /// This is a plain lease. It does not conflict with [permits, shared or exclusive leases](crate::permits) on the key.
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
        let lease = unshared.grant(
            token,
            holder.time().now(),
            holder.time().term_ticks(holder.terms.granted)?,
        );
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
        let lease = holder.leases.unshared.as_ref()?.grant(token, now, term);
        Some(Lease::new(Tenure::unshared(holder.lane(), key.take()?, lease)))
    }

    /// Returns a request for leases on several resources: all of them, or none. They come in the order of the keys, and
    /// a resource that is named twice is acquired once. To index the leases, use [`acquire_array`](Self::acquire_array).
    ///
    /// Requests that want the same resources never wait for each other without end, whatever the order in which they
    /// name them: each acquires them in the order of `Ord`, and keeps those that it has meanwhile. If it loses one, it
    /// begins again. This does not help holders that acquire one by one, in an order of their own.
    ///
    /// These are plain leases: they exclude neither readers nor writers. For that, use
    /// [`exclusive_all`](Self::exclusive_all).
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
        let keys = keys.into_iter().map(IntoKey::into_key).collect();
        AcquireAll::new(self.state.clone(), keys)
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
        AcquireArray::new(self.acquire_all(keys))
    }

    /// Returns a request as [`acquire`](Self::acquire) does, which also takes the resource over if a holder of the same
    /// name has it. This is for a worker that was restarted, and need not wait until the lease of its former self
    /// expires.
    ///
    /// The former lease ends with [`Cause::Taken`](crate::Cause::Taken), and the new token is larger. Requests that
    /// wait keep their places. A lease that is being revoked is not taken over. Once in 2^17 grants of a resource, the
    /// requests that wait for it come first.
    ///
    /// Two workers that run at the same time must have different names, or they take their leases from each other.
    ///
    /// With [remote leases](crate::Leases::on), this does not wait for the former holder to find out. If that process is
    /// alive but cut off, its checks succeed and its [read leases](crate::reads) keep serving for up to
    /// [`Timing::keeps`](crate::grantor::Timing::keeps). Fencing tokens still protect writes. Use `acquire` if stale
    /// reads are not acceptable.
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

    /// Ends the holder. Its requests that wait fail, and so do all later ones. Then all its leases end, with
    /// [`Cause::HolderEnded`](crate::Cause::HolderEnded), and the next requests for them are granted.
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

    /// Returns the holder's name. It is for people, and for [`reacquire`](Self::reacquire).
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// assert_eq!(Leases::new().holder("worker 7", Duration::from_secs(30)).name(), "worker 7");
    /// ```
    #[must_use]
    pub fn name(&self) -> &str {
        &self.state.name
    }
}

impl<K: Key> fmt::Debug for Holder<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holder").field("name", &self.name()).finish_non_exhaustive()
    }
}
