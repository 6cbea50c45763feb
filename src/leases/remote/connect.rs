//! The constructors of remote `Leases`, and their timing.

use core::hash::BuildHasher;

use super::backend::leases_state;
use super::driver::Remote;
use crate::clock::{BootClock, Clock};
use crate::grantor::{Grantor, Timing};
use crate::key::Key;
use crate::leases::api::leases::Leases;
use crate::table::lease_table::LeaseTable;
use crate::timers::standalone;

impl<K: Key> Leases<K> {
    /// Creates distributed leases, which several processes share through a backend such as a database.
    ///
    /// See [distributed leases](crate::docs::distributed) for how they differ from in-process leases.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use leasehold::grantor::Timing;
    /// use leasehold::testing::store::Store;
    /// use std::time::Duration;
    ///
    /// let store = Store::new(); // An in-memory stand-in for a database.
    /// let timing = Timing::new(Duration::from_secs(10))?;
    /// let here = Leases::<String>::on(store.connect(timing)); // One process,
    /// let there = Leases::<String>::on(store.connect(timing)); // and another one.
    ///
    /// let lease = here.holder("node 1", Duration::from_secs(5)).acquire("report").wait()?;
    /// assert_eq!(there.owner("report").wait()?.as_deref(), Some("node 1"));
    /// # drop(lease);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "distributed lock")]
    pub fn on(grantor: impl Grantor<K>) -> Self {
        let time = standalone(BootClock::new());
        Self::from_state(leases_state(Remote::new(time, Box::new(grantor))))
    }

    /// Creates distributed leases like [`on`](Self::on), but with the clock, sweeper and limits of the given table. This
    /// lets tests use a manual clock. The table neither stores nor reports the leases; do not use it for anything else.
    ///
    /// Outside tests, give the table a [`BootClock`], as `on` does. The other clocks can stop while the machine is
    /// suspended, and a holder would then resume with a lease that the grantor has given to another process.
    pub fn with_table<S, C>(grantor: impl Grantor<K>, table: LeaseTable<K, S, C>) -> Self
    where
        S: BuildHasher + Send + Sync + 'static,
        C: Clock,
    {
        let remote = Remote::on_table(table.engine().clone(), Box::new(grantor));
        Self::from_state(leases_state(remote))
    }

    /// Returns the timeouts of the [remote backend](Self::on), or `None` for in-process leases. The keys of a crashed
    /// process stay held for up to its [promise](Timing::promise).
    #[must_use]
    pub fn timing(&self) -> Option<Timing> {
        Some(self.state().remote()?.timing())
    }
}
