//! Requests that wait, and closing.

use core::borrow::Borrow;
use core::hash::{BuildHasher, Hash};

use crate::clock::Clock;
use crate::key::Key;
use crate::table::engine::waiters::{Waiter, Waiting};
use crate::table::lease_table::LeaseTable;

impl<K: Key, S: BuildHasher, C: Clock> LeaseTable<K, S, C> {
    /// Returns an atomic snapshot of a resource's waiters, in queue order.
    ///
    /// Requests wait through [`Leases`](crate::Leases). Each has a holder id of its own.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use leasehold::table::LeaseTable;
    /// use std::future::Future;
    /// use std::pin::pin;
    /// use std::task::{Context, Waker};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let leases = Leases::from(table.clone());
    /// let lease = leases.holder("ann", Duration::from_secs(5)).acquire(1).wait()?;
    /// let mut next = pin!(leases.holder("bob", Duration::from_secs(5)).acquire(1));
    /// assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    /// assert_eq!(table.waiters(&1).len(), 1);
    /// # drop(lease);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn waiters<Q>(&self, key: &Q) -> Vec<Waiter>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.engine().waiters(key)
    }

    /// Returns every resource that has waiters. Each entry is consistent, but the list is not an atomic snapshot.
    #[must_use]
    pub fn waiting(&self) -> Vec<Waiting<K>> {
        self.engine().waiting()
    }

    /// Closes the table, so that waiting and future requests fail. Current holders can still renew and finish their
    /// work.
    ///
    /// After the last lease has ended, the next sweep closes the [subscriptions](Self::subscribe), so read one to its
    /// end to wait for shutdown. A request that races with `close` may get a lease that has already ended.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable, TryAcquireError};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let (me, term) = (HolderId::mint(), Duration::from_secs(5));
    /// let lease = table.try_acquire(&1, me, term)?;
    /// table.close();
    /// assert_eq!(table.try_acquire(&2, me, term).unwrap_err(), TryAcquireError::Closed);
    ///
    /// let mut ends = table.subscribe(100)?;
    /// lease.release()?; // Its holder has finished.
    /// while let Some(ended) = ends.recv() {
    ///     assert_eq!(ended.key, 1);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn close(&self) {
        self.engine().close();
    }

    /// Returns whether the table was [closed](Self::close).
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.engine().is_closed()
    }
}
