//! Leases and requests that keep their table, for tests that put them into structs or send them to threads.

use std::borrow::Borrow;
use std::fmt;
use std::future::Future;
use std::hash::{BuildHasher, Hash};
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use leasehold::Key;
use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::{
    DefaultHashBuilder, Grant, HolderId, LeaseGuard, LeaseTable, Lost, Queued, Resource,
    TryAcquireError,
};

/// A guard with a handle that keeps its table.
pub struct OwnedLease<K, S = DefaultHashBuilder, C = QuantaClock>
where
    K: Key,
    S: BuildHasher + 'static,
    C: Clock,
{
    // First, because it must be dropped before the table.
    guard: LeaseGuard<'static, K, S, C>,
    _keeper: Keeper<K, S, C>,
}

#[allow(dead_code, reason = "it is dropped")]
enum Keeper<K: Key, S: BuildHasher, C: Clock> {
    Table(LeaseTable<K, S, C>),
    Resource(Resource<K, S, C>),
}

impl<K: Key, S: BuildHasher + 'static, C: Clock> OwnedLease<K, S, C> {
    /// `_keeper` must belong to the guard's table.
    fn new(guard: LeaseGuard<'_, K, S, C>, _keeper: Keeper<K, S, C>) -> Self {
        // SAFETY: a guard borrows what all handles of its table share. `_keeper` is one, and is dropped after the guard.
        let guard = unsafe {
            std::mem::transmute::<LeaseGuard<'_, K, S, C>, LeaseGuard<'static, K, S, C>>(guard)
        };
        Self { guard, _keeper }
    }

    pub fn of(table: &LeaseTable<K, S, C>, guard: LeaseGuard<'_, K, S, C>) -> Self {
        Self::new(guard, Keeper::Table(table.clone()))
    }

    pub fn from_grant(table: &LeaseTable<K, S, C>, grant: Grant) -> Result<Self, Lost> {
        LeaseGuard::from_grant(table, grant).map(|guard| Self::of(table, guard))
    }

    pub fn release(self) -> Result<(), Lost> {
        let Self { guard, _keeper } = self;
        guard.release()
    }

    pub fn into_grant(self) -> Grant {
        let Self { guard, _keeper } = self;
        guard.into_grant()
    }
}

impl<K: Key, S: BuildHasher + 'static, C: Clock> Deref for OwnedLease<K, S, C> {
    type Target = LeaseGuard<'static, K, S, C>;

    fn deref(&self) -> &Self::Target {
        &self.guard
    }
}

impl<K: Key, S: BuildHasher + 'static, C: Clock> fmt::Debug for OwnedLease<K, S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.guard.fmt(f)
    }
}

/// Requests whose results keep the table.
pub trait Owning<K: Key, S: BuildHasher + 'static, C: Clock> {
    fn try_acquire_owned<Q>(
        &self,
        key: &Q,
        holder: HolderId,
        term: Duration,
    ) -> Result<OwnedLease<K, S, C>, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
        for<'k> &'k Q: leasehold::IntoKey<K>;

    fn queued_owned(&self, key: &K, holder: HolderId, term: Duration) -> QueuedOwned<K, S, C>;
}

impl<K: Key, S: BuildHasher + 'static, C: Clock> Owning<K, S, C> for LeaseTable<K, S, C> {
    fn try_acquire_owned<Q>(
        &self,
        key: &Q,
        holder: HolderId,
        term: Duration,
    ) -> Result<OwnedLease<K, S, C>, TryAcquireError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
        for<'k> &'k Q: leasehold::IntoKey<K>,
    {
        self.try_acquire(key, holder, term).map(|guard| OwnedLease::of(self, guard))
    }

    fn queued_owned(&self, key: &K, holder: HolderId, term: Duration) -> QueuedOwned<K, S, C> {
        let table = Arc::new(self.clone());
        let request = table.queued(key, holder, term);
        // SAFETY: the request borrows the handle in the `Arc`, which is dropped after it.
        let request = unsafe {
            std::mem::transmute::<Queued<'_, K, S, C>, Queued<'static, K, S, C>>(request)
        };
        QueuedOwned { request, table }
    }
}

/// The same requests on a resource.
pub trait OwningResource<K: Key, S: BuildHasher + 'static, C: Clock> {
    fn try_acquire_owned(
        &self,
        holder: HolderId,
        term: Duration,
    ) -> Result<OwnedLease<K, S, C>, TryAcquireError>;

    fn reacquire_owned(&self, holder: HolderId, term: Duration) -> OwnedLease<K, S, C>;
}

impl<K: Key, S: BuildHasher + 'static, C: Clock> OwningResource<K, S, C> for Resource<K, S, C> {
    fn try_acquire_owned(
        &self,
        holder: HolderId,
        term: Duration,
    ) -> Result<OwnedLease<K, S, C>, TryAcquireError> {
        let guard = self.try_acquire(holder, term)?;
        Ok(OwnedLease::new(guard, Keeper::Resource(self.clone())))
    }

    fn reacquire_owned(&self, holder: HolderId, term: Duration) -> OwnedLease<K, S, C> {
        let guard = self.reacquire(holder, term).expect("it is free, or the holder's own");
        OwnedLease::new(guard, Keeper::Resource(self.clone()))
    }
}

/// A request that waits, with a handle that keeps its table.
pub struct QueuedOwned<K, S = DefaultHashBuilder, C = QuantaClock>
where
    K: Key,
    S: BuildHasher + 'static,
    C: Clock,
{
    // First, because it must be dropped before the table.
    request: Queued<'static, K, S, C>,
    table: Arc<LeaseTable<K, S, C>>,
}

impl<K: Key, S, C> Future for QueuedOwned<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    type Output = Result<OwnedLease<K, S, C>, TryAcquireError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let done = Pin::new(&mut this.request).poll(cx);
        done.map_ok(|guard| OwnedLease::of(&this.table, guard))
    }
}
