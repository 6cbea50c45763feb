//! The setters for sweeps and events.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::key::Key;
use crate::sync::std_arc::Arc;
use crate::table::builder::Builder;
use crate::table::events::ended::{Causes, EndEvent};
use crate::table::events::hub::Listener;
use crate::timers::sweeper::Sweeper;

impl<K: Key, S: BuildHasher, C: Clock> Builder<K, S, C> {
    /// Sets which causes of a lease's end the table reports to its [`listener`](Self::listener) and to
    /// [subscriptions](crate::table::LeaseTable::subscribe) (default: all).
    ///
    /// This also makes the table store grant times, at eight bytes per slot, so that events say [how
    /// long](EndEvent::held_for) a lease was held. If `causes` omits `Released`, subscriptions add no cost to a
    /// release.
    ///
    /// A supervisor that [reads events](crate::docs::table#subscriptions) needs `Released` as well as `Expired`: a worker
    /// that panics drops its guard, which releases the lease.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{Causes, EndCause, LeaseTable};
    ///
    /// let hangs_and_panics = Causes::of(EndCause::Expired) | EndCause::Released;
    /// let table = LeaseTable::<u64>::builder().events(hangs_and_panics).build()?;
    /// let ends = table.subscribe(1_000)?;
    /// # drop(ends);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn events(mut self, causes: Causes) -> Self {
        self.expiry.causes = Some(causes);
        self
    }

    /// Sets a callback that runs once for each lease that ends, in no particular order. Use the tokens to order the
    /// events of one resource.
    ///
    /// It runs on the [`sweeper`](Self::sweeper) thread, which starts with the table, or in your own sweeps if the
    /// table is [swept by hand](Self::sweep_by_hand). It never runs inside a grant or release, or under a lock. Events
    /// are buffered until the next sweep, and are lost if the table is dropped first. A listener that panics is still
    /// called for later events.
    ///
    /// While thousands of events are buffered, the busiest callers yield their CPU, unless the listener is slow or stuck.
    ///
    /// The listener may use the table, but cannot wait for a lease, because its thread is the one that hands expired
    /// leases over. Give it a [weak handle](crate::table::LeaseTable::downgrade), or the table is never dropped.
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

    /// Gives the table a dedicated thread that [sweeps](crate::table::LeaseTable::sweep) it, started when the table is
    /// built.
    ///
    /// By default, a table with a [`listener`](Self::listener) has a dedicated thread, and all others share one. The
    /// shared thread starts sweeping a table at its first subscription or first request through
    /// [`Leases`](crate::Leases). Until then, leases still expire, but the metrics count them only once their keys
    /// are used again, and idle resources are evicted only to make room.
    pub fn sweeper(mut self, sweeper: Sweeper) -> Self {
        self.expiry.sweeper = Some(sweeper);
        self
    }

    /// Disables the sweeper thread, so you must call [`sweep`](crate::table::LeaseTable::sweep) yourself. Waiters,
    /// subscriptions and the listener depend on those sweeps.
    ///
    /// [`Leases`](crate::Leases) on such a table send no [probes](crate::docs::holding#idle-leases), even on the real
    /// clock. So a pending `renew_until` or `acquire_all` that is never woken, polled or dropped keeps its keys forever.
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
