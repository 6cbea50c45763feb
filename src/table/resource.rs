//! A resource that was looked up.

use core::fmt;
use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::{Clock, QuantaClock};
use crate::error::{NotHeld, ResourceError, TryAcquireError};
use crate::id::HolderId;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;
use crate::table::engine::inspect::{LeaseInfo, Revoke};
use crate::table::engine::state::Engine;
use crate::table::engine::waiters::Waiter;
use crate::table::lease::LeaseGuard;
use crate::table::store::slot_ref::{AtomicSlotPtr, CachedSlot};

/// A cached lookup of one key. Acquiring through it never hashes the key, and rarely compares it.
///
/// It keeps its table alive, but not the resource in it: the table may evict a resource that is not in use, and the
/// next request adds it again. Threads can share a `Resource`, or have clones of it.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let table: LeaseTable<String> = LeaseTable::new();
/// let printer = table.resource("printer")?;
/// let me = HolderId::mint();
/// for _page in 0..3 {
///     let lease = printer.try_acquire(me, Duration::from_secs(1))?;
///     assert!(lease.check().is_ok());
/// }
/// # Ok::<(), leasehold::table::TryAcquireError>(())
/// ```
pub struct Resource<K: Key, S: BuildHasher = DefaultHashBuilder, C: Clock = QuantaClock> {
    engine: Arc<Engine<K, S, C>>,
    key: K,
    place: CachedSlot<K>,
}

impl<K: Key, S: BuildHasher, C: Clock> Resource<K, S, C> {
    pub(crate) fn new(engine: Arc<Engine<K, S, C>>, key: K) -> Result<Self, ResourceError> {
        let place = engine.look_up(&key)?;
        Ok(Self { engine, key, place })
    }

    /// Returns the key of the resource.
    #[must_use]
    pub fn key(&self) -> &K {
        &self.key
    }

    /// Grants the resource to `holder` for `term`, if it is free. This also fails if `holder` already has the lease.
    ///
    /// If the current lease has expired, this ends it. If requests wait for the resource, the first of them gets it,
    /// and this call fails.
    ///
    /// # Errors
    ///
    /// [`TryAcquireError`]: the resource is held, the term is not allowed, or there is no room.
    ///
    /// # Panics
    ///
    /// If the key's `Hash`, `Eq`, `Clone` or `Drop` panics. The table stays usable.
    // Always: returned through memory, a lease costs as much as a compare-exchange more.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_acquire(
        &self,
        holder: HolderId,
        term: Duration,
    ) -> Result<LeaseGuard<'_, K, S, C>, TryAcquireError> {
        // SAFETY: a resource holds a share of the table that made it.
        let handle = unsafe { self.engine.acquire_at(&self.key, &self.place, holder, term) }?;
        Ok(LeaseGuard::new(&self.engine, handle))
    }

    /// Grants the resource to `holder` for `term`, even if `holder` already has it. Use this for a holder that has lost
    /// its guard.
    ///
    /// The new lease has a larger token, and the earlier guard is lost at once. Requests that wait for the resource
    /// keep their places.
    ///
    /// # Errors
    ///
    /// [`TryAcquireError`]: another holder has the resource, the lease is being revoked, the term is not allowed, or
    /// there is no room.
    ///
    /// # Panics
    ///
    /// If the key's `Hash`, `Eq`, `Clone` or `Drop` panics. The table stays usable.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<String> = LeaseTable::new();
    /// let (printer, me) = (table.resource("printer")?, HolderId::mint());
    /// let first = printer.try_acquire(me, Duration::from_secs(1))?;
    /// let second = printer.reacquire(me, Duration::from_secs(1))?;
    /// assert!(first.check().is_err() && second.check().is_ok());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn reacquire(
        &self,
        holder: HolderId,
        term: Duration,
    ) -> Result<LeaseGuard<'_, K, S, C>, TryAcquireError> {
        let handle = self.engine.reacquire(self.place.hash, &self.key, holder, holder, term)?;
        Ok(LeaseGuard::new(&self.engine, handle))
    }

    /// Returns an atomic snapshot of the resource's waiters, in queue order.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::LeaseTable;
    ///
    /// let table: LeaseTable<String> = LeaseTable::new();
    /// assert!(table.resource("printer")?.waiters().is_empty());
    /// # Ok::<(), leasehold::table::TryAcquireError>(())
    /// ```
    #[must_use]
    pub fn waiters(&self) -> Vec<Waiter> {
        self.engine.waiters(&self.key)
    }

    /// Returns the lease on the resource, or `None` if it has no valid lease now.
    #[must_use]
    pub fn inspect(&self) -> Option<LeaseInfo> {
        self.engine.inspect(&self.key)
    }

    /// Revokes the lease on the resource: ends it at once, or gives its holder some time to finish. Returns the lease:
    /// as it was before it was ended, or as it is while its holder finishes.
    ///
    /// # Errors
    ///
    /// [`NotHeld`] if the resource has no valid lease.
    pub fn revoke(&self, how: Revoke) -> Result<LeaseInfo, NotHeld> {
        self.engine.revoke(&self.key, how)
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Clone for Resource<K, S, C> {
    fn clone(&self) -> Self {
        let CachedSlot { hash, at, identity } = &self.place;
        // Relaxed: only compared; see `CachedSlot`.
        let identity = AtomicU64::new(identity.load(Ordering::Relaxed));
        let place = CachedSlot { hash: *hash, at: AtomicSlotPtr::new(at.load()), identity };
        Self { engine: self.engine.clone(), key: self.key.clone(), place }
    }
}

impl<K: Key + fmt::Debug, S: BuildHasher, C: Clock> fmt::Debug for Resource<K, S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resource")
            .field("key", &self.key)
            .field("lease", &self.inspect())
            .finish_non_exhaustive()
    }
}
