//! What the tests, models and fuzz targets of this repository need from `Leases` beyond the API.

use core::hash::BuildHasher;

use super::leases::Leases;
use crate::clock::Clock;
use crate::idle::Storage;
use crate::key::Key;
use crate::table::lease_table::LeaseTable;

impl<K: Key> Leases<K> {
    /// Like `from`, with the fast path of [`default`](Self::default), for tests that keep a handle to sweep by hand. The table
    /// must be used for nothing else: its own leases would not exclude these.
    #[doc(hidden)]
    pub fn with_private_table<S: BuildHasher + Send + Sync + 'static, C: Clock>(
        table: &LeaseTable<K, S, C>,
    ) -> Self {
        Self::from_state(table.engine().leases(true, Storage::Private))
    }

    /// Like [`with_private_table`](Self::with_private_table), but long calls and waits work as on a real clock.
    #[doc(hidden)]
    pub fn with_distant_deadlines<S: BuildHasher + Send + Sync + 'static, C: Clock>(
        table: &LeaseTable<K, S, C>,
        has_fast_path: bool,
    ) -> Self {
        Self::from_state(table.engine().leases(has_fast_path, Storage::PrivateAsInProduction))
    }

    /// Makes the index grow, for models and fuzz targets.
    #[cfg(any(leasehold_loom, fuzzing))]
    #[doc(hidden)]
    pub fn grow_index(&self) {
        let index = self.state().index();
        index.grow_after(index.active());
    }

    /// Makes the index return to its first level, for models and fuzz targets.
    #[cfg(any(leasehold_loom, fuzzing))]
    #[doc(hidden)]
    pub fn return_index(&self) {
        self.state().index().try_return();
    }

    /// Returns the present tick of the clock by which these leases expire, for tests.
    #[doc(hidden)]
    #[must_use]
    pub fn tick_of_clock(&self) -> u64 {
        self.state().time.now()
    }
}
