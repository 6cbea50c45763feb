//! The setters for sweeps and events.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::events::ended::{Causes, EndEvent};
use crate::events::hub::Listener;
use crate::expiry::sweeper::Sweeper;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::table::builder::Builder;

impl<K: Key, S: BuildHasher, C: Clock> Builder<K, S, C> {
    /// Sets which ends of leases the table reports to its [`listener`](Self::listener) and to
    /// [subscriptions](crate::table::LeaseTable::subscribe) (default: all).
    ///
    /// With this setting the table also stores when each lease was granted, which takes eight bytes a slot. So reports
    /// say [for how long](EndEvent::held_for) a lease was held. Without `Released` among the causes, a release costs no
    /// more if there are subscriptions.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{Causes, EndCause, LeaseTable};
    ///
    /// let table = LeaseTable::<u64>::builder().events(Causes::of(EndCause::Expired)).build()?;
    /// let expirations = table.subscribe(1_000)?;
    /// # drop(expirations);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn events(mut self, causes: Causes) -> Self {
        self.expiry.causes = Some(causes);
        self
    }

    /// Sets a function that is called once for the end of each lease, in no particular order. Of two leases of one
    /// resource, the later one has the larger token.
    ///
    /// The [`sweeper`](Self::sweeper)'s thread calls it, which starts with the table; or the caller, if the table is
    /// [swept by hand](Self::sweep_by_hand). It is never called inside a grant or a release, and under no lock. Reports
    /// wait in memory until the next sweep. Those that wait when the table is dropped are lost. If the listener panics,
    /// it is still called for the next end.
    ///
    /// The listener may use the table, but cannot wait for a lease: the thread that calls it is the one that hands
    /// expired leases over. If it needs a handle of the table, give it a [weak
    /// one](crate::table::LeaseTable::downgrade), or the table is never dropped.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{EndCause, HolderId, LeaseTable};
    /// use std::sync::mpsc;
    /// use std::time::Duration;
    ///
    /// let (sender, ends) = mpsc::channel();
    /// let table = LeaseTable::<u64>::builder()
    ///     .listener(move |ended| drop(sender.send((ended.key, ended.cause))))
    ///     .build()?;
    /// drop(table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?);
    /// assert_eq!(ends.recv()?, (1, EndCause::Released));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn listener(mut self, listener: impl Fn(&EndEvent<K>) + Send + Sync + 'static) -> Self {
        self.expiry.listener = Some(Listener::new(Arc::new(listener)));
        self
    }

    /// Gives the table a thread of its own that [sweeps](crate::table::LeaseTable::sweep) it, and starts the thread
    /// with the table.
    ///
    /// By default, a table with a [`listener`](Self::listener) has such a thread, and all other tables share one. The
    /// shared thread sweeps a table from its first subscription or its first request through [`Leases`](crate::Leases)
    /// on. Before that, leases expire all the same, and idle resources are evicted only to make room.
    ///
    /// # Example
    ///
    /// See [`Sweeper`].
    pub fn sweeper(mut self, sweeper: Sweeper) -> Self {
        self.expiry.sweeper = Some(sweeper);
        self
    }

    /// Starts no thread: the caller [sweeps](crate::table::LeaseTable::sweep), in a loop of its own. Requests that wait
    /// for a lease, subscriptions and the listener depend on these sweeps.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::ManualClock;
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let table =
    ///     LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand().build()?;
    /// std::mem::forget(table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?); // As if it had crashed.
    /// clock.advance(Duration::from_secs(6));
    /// assert_eq!(table.sweep(100)?.expired, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn sweep_by_hand(mut self) -> Self {
        self.expiry.by_hand = true;
        self
    }
}
