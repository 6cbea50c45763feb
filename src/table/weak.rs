//! A handle that does not keep its table alive.

use core::fmt;

use crate::clock::QuantaClock;
use crate::key::hasher::DefaultHashBuilder;
use crate::sync::std_arc::Weak;
use crate::table::engine::state::Engine;
use crate::table::lease_table::LeaseTable;

/// A handle that does not keep its table alive. Use it in what the table itself owns, such as its
/// [`listener`](crate::table::Builder::listener), and in caches.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, WeakLeaseTable};
/// use std::sync::{Arc, OnceLock};
/// use std::time::Duration;
///
/// // A listener that grants what ended to another holder.
/// let slot: Arc<OnceLock<WeakLeaseTable<u64>>> = Arc::default();
/// let (weak, next) = (slot.clone(), HolderId::mint());
/// let table = LeaseTable::<u64>::builder()
///     .sweep_by_hand()
///     .listener(move |ended| {
///         let Some(table) = weak.get().and_then(WeakLeaseTable::upgrade) else { return };
///         if let Ok(lease) = table.try_acquire(&ended.key, next, Duration::from_secs(5)) {
///             lease.into_grant(); // The lease goes on.
///         }
///     })
///     .build()?;
/// slot.set(table.downgrade()).unwrap();
///
/// drop(table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?);
/// table.sweep(100)?;
/// assert_eq!(table.inspect(&1).unwrap().holder, Some(next));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct WeakLeaseTable<K, S = DefaultHashBuilder, C = QuantaClock> {
    engine: Weak<Engine<K, S, C>>,
}

impl<K, S, C> WeakLeaseTable<K, S, C> {
    /// Returns the table, or `None` if it was dropped.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::LeaseTable;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let weak = table.downgrade();
    /// assert!(weak.upgrade().is_some());
    /// drop(table);
    /// assert!(weak.upgrade().is_none());
    /// ```
    #[must_use]
    pub fn upgrade(&self) -> Option<LeaseTable<K, S, C>> {
        Some(LeaseTable { engine: self.engine.upgrade()? })
    }
}

impl<K, S, C> LeaseTable<K, S, C> {
    /// Returns a handle that does not keep the table alive.
    #[must_use]
    pub fn downgrade(&self) -> WeakLeaseTable<K, S, C> {
        WeakLeaseTable { engine: crate::sync::std_arc::Arc::downgrade(&self.engine) }
    }
}

impl<K, S, C> Clone for WeakLeaseTable<K, S, C> {
    fn clone(&self) -> Self {
        Self { engine: self.engine.clone() }
    }
}

impl<K, S, C> fmt::Debug for WeakLeaseTable<K, S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WeakLeaseTable").finish_non_exhaustive()
    }
}
