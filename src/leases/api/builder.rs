//! The builder of `Leases`: the settings of a table that keep the fast path on.

use core::hash::BuildHasher;

use super::leases::Leases;
use crate::clock::{Clock, QuantaClock};
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::table::builder::Builder;
use crate::table::lease_table::LeaseTable;

impl<K: Key> Leases<K> {
    /// Returns a builder for in-process leases with any key type, clock or hasher. They have the same fast path as those
    /// of [`new`](Leases::new).
    ///
    /// A manual clock or manual sweeps change how [idle leases](crate::docs::holding#idle-leases) are kept: by timers, and
    /// not by a distant deadline. So in a test, one long jump of the clock ends a lease in `renew_for` or `renew_until`.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Leases, clock::ManualClock};
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let leases = Leases::<u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    /// let mut ends = leases.ends();
    /// let _hung = leases.holder("ann", Duration::from_secs(8)).acquire(7).wait()?;
    ///
    /// clock.advance(Duration::from_secs(11));
    /// leases.sweep();
    /// assert_eq!(ends.try_recv().unwrap().key, 7);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn builder() -> LeasesBuilder<K> {
        LeasesBuilder(LeaseTable::builder())
    }
}

/// The settings of [`Leases`] or [`RwLeases`](crate::RwLeases). Created by [`Leases::builder`], which has an example.
#[derive(Clone, Debug)]
#[must_use = "call `build` to create the leases"]
pub struct LeasesBuilder<K = String, S = DefaultHashBuilder, C = QuantaClock>(Builder<K, S, C>);

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> LeasesBuilder<K, S, C> {
    /// Sets the clock (default: a [`QuantaClock`]).
    pub fn clock<C2: Clock>(self, clock: C2) -> LeasesBuilder<K, S, C2> {
        LeasesBuilder(self.0.clock(clock))
    }

    /// Sets the hasher of the table (default: [`DefaultHashBuilder`]).
    ///
    /// The fast path keeps its own randomly seeded hasher, and plain leases that collide there move to the table. Permits
    /// use only the hasher of the fast path.
    pub fn hasher<S2: BuildHasher + Send + Sync + 'static>(
        self,
        hasher: S2,
    ) -> LeasesBuilder<K, S2, C> {
        LeasesBuilder(self.0.hasher(hasher))
    }

    /// Starts no thread, and leaves its work to [`Leases::sweep`] (default: a thread that all leases share).
    ///
    /// Timers then keep [idle leases](crate::docs::holding#idle-leases), so sweep at least three times per term.
    /// Their tasks are not probed, even on the real clock. So a pending `renew_until` or `acquire_all` that is never
    /// woken, polled or dropped **keeps its keys forever**.
    pub fn sweep_by_hand(self) -> Self {
        Self(self.0.sweep_by_hand())
    }

    /// Creates the leases.
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "these settings are valid with every clock")]
    pub fn build(self) -> Leases<K> {
        self.0.build().expect("the settings are valid").into()
    }
}
