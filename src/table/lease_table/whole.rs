//! The table as a whole: its leases, its figures, sweeps and subscriptions.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::id::TableId;
use crate::key::Key;
use crate::monitor::stats::Stats;
use crate::table::events::subscription::{SubscribeError, Subscription};
use crate::table::expiry::swept::{Sweeping, Swept};
use crate::table::iter::Iter;
use crate::table::lease_table::LeaseTable;
use crate::table::store::word::Word;
use crate::threads::wait_budget::WaitBudget;

impl<K: Key, S: BuildHasher, C: Clock> LeaseTable<K, S, C> {
    /// Iterates over the valid leases, with clones of their keys.
    ///
    /// The iteration is weakly consistent and blocks no other thread. A lease that is valid throughout is returned
    /// exactly once, and one that begins or ends meanwhile may be missed.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
    /// for (key, info) in &table {
    ///     println!("{key}: token {}, {:?} left", info.token, info.remaining);
    /// }
    /// assert_eq!(table.iter().next().unwrap().1.token, lease.token());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn iter(&self) -> Iter<K, S, C> {
        Iter::new(self.engine.clone())
    }

    /// Returns the number of valid leases.
    ///
    /// This scans every slot of the table. A lease that begins or ends meanwhile may be missed.
    /// If a page splits or merges meanwhile, the scan may hash that page's keys, so that it counts none twice.
    #[must_use]
    pub fn len(&self) -> usize {
        self.engine.count(Word::is_valid)
    }

    /// Returns whether no lease is valid. This scans the table up to the first one that is.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.engine.has_valid_lease()
    }

    /// Returns the number of resources in the table, held or not. This scans the table as [`len`](Self::len) does.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
    /// drop(lease);
    /// assert_eq!((table.len(), table.resource_count()), (0, 1)); // Known, and not held.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn resource_count(&self) -> usize {
        self.engine.count(|word, _| word.is_published() && !word.is_dead())
    }

    /// Returns how much memory the table takes, in bytes: pages, directories, queues, counters and the sweeper's schedule.
    ///
    /// Memory that the keys own does not count, nor does what [`shrink_to_fit`](Self::shrink_to_fit) has given back. The
    /// call scans no slots, so it suits a gauge.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.engine.shrinker().memory_bytes()
    }

    /// Gives unused memory back to the OS, such as that of a burst of keys. Nothing calls this automatically.
    ///
    /// It merges sparse pages, whose memory goes back on Linux. On other systems the table keeps it for later
    /// bursts. The pages of its [`capacity`](crate::table::Builder::capacity) always stay.
    ///
    /// It also evicts idle resources: those whose [retention](crate::table::Builder::retention) has passed, and with the
    /// default retention those that were acquired and released only once. Beyond about 1,000 keys, it can leave them in pages
    /// that stay and have more keys to keep. A large capacity's pages keep theirs too, unless the keys have a destructor.
    ///
    /// Leases, tokens, waiters and events are not affected, and other threads can use the table meanwhile. The call can take
    /// half a second after a million keys, so keep it off an async executor. With nothing to give back, it only scans the pages.
    /// It waits up to a second in total for another such call and for a sweep, and then leaves the memory to a later call.
    /// A call from within a sweep, as by a listener or a waker, does not wait.
    ///
    /// # Panics
    ///
    /// If the clock panics, or a key when it is cloned or dropped. The table stays usable, and a later call continues.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let (me, term) = (HolderId::mint(), Duration::from_secs(60));
    /// let mut burst: Vec<_> = (0..20_000).map(|key| table.try_acquire(&key, me, term)).collect();
    /// let survivor = burst.pop().unwrap()?;
    /// drop(burst);
    /// table.shrink_to_fit();
    /// assert_eq!(table.resource_count(), 1);
    /// assert!(survivor.check().is_ok());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn shrink_to_fit(&self) {
        self.engine.shrinker().shrink_to_fit(&WaitBudget::new());
    }

    /// Returns the table's metrics.
    ///
    /// Some stay at zero unless you [enable them](crate::docs::table#metrics):
    ///
    /// | Fields of [`Stats`] | [Alerts](crate::docs::metrics) | On a table |
    /// |---|---|---|
    /// | `grants`, `refusals`, `renewals`, `releases`, `revocations` | | always work. A panic counts as a release, so count restarts in your supervisor |
    /// | `expirations`, `held` | `LeaseWorkerHangs` | always work. If you sweep the table yourself, they follow your sweeps |
    /// | `renewal_remaining` | `LeaseNearlyLost` | needs `histograms()`, or a [`Leases` on the table](crate::docs::table#waiting-for-a-key) |
    /// | `expiration_delay` | `LeaseSweepsAreLate` | needs `histograms()` or a `Leases`. Without a sweeper, it shows how late a call has noticed the expiry, so do not alert on it |
    /// | `longest_held` | | needs `events(..)` or a listener; `subscribe` is not enough |
    /// | `overruns` | `LeaseWorkMayHaveRunTwice` | **always 0.** To detect late work, count the `StaleToken` errors of your writes |
    /// | `stale` | | counts failed renewals and releases, not overruns: a revoked holder that renews and then drops its guard counts twice. Without a sweeper, it can miss a late release |
    /// | `waits`, `waiting`, `hand_overs`, `wait_duration` | `LeaseRequestsStarve` | count only requests through `Leases` |
    ///
    /// This reads the counters of each thread, and takes the lock of each shard for a moment. It scans every slot if the
    /// table stores when leases are granted, or if it has no [sweeper](crate::docs::table#the-sweeper) and you have never swept it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, LeaseTable};
    /// use std::time::Duration;
    ///
    /// let table: LeaseTable<u64> = LeaseTable::new();
    /// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
    /// assert!(table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5)).is_err());
    /// let stats = table.stats();
    /// assert_eq!((stats.grants, stats.refusals), (1, 1));
    /// # drop(lease);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.engine.end_expired_unless_swept();
        Stats { longest_held: self.engine.longest_held(), ..self.engine.read_stats() }
    }

    /// Returns the id of the table. Each of its [`Grant`](crate::table::Grant)s has this id.
    #[must_use]
    pub fn id(&self) -> TableId {
        self.engine.id
    }

    /// Returns the clock by which the table's leases begin and end.
    #[must_use]
    pub fn clock(&self) -> &C {
        &self.engine.clock
    }
}

impl<K: Key, S: BuildHasher, C: Clock> LeaseTable<K, S, C> {
    /// Ends expired leases and reports them, and evicts resources that were idle for longer than the
    /// [retention](crate::table::Builder::retention).
    ///
    /// Call this in a loop if the table is [swept by hand](crate::table::Builder::sweep_by_hand). Other tables are
    /// swept in the background once their [sweeper](crate::docs::table#the-sweeper) has started. A plain
    /// `LeaseTable::new()` has none, and its leases expire without sweeps.
    ///
    /// A call visits at most `budget` pages, but at least 1, most overdue first. A page has up to 48 leases, and a
    /// visit takes a few microseconds, excluding the listener. Every call fires all timers that are due. If many
    /// permits, claims or leases of a `Leases` expire together, it ends one batch of each per page of the budget. The rest waits
    /// for the next call, and [`Swept::more`] says so.
    ///
    /// # Errors
    ///
    /// [`Sweeping`] if another thread is sweeping the table, or if the listener calls this. A concurrent
    /// [`shrink_to_fit`](Self::shrink_to_fit) counts as a sweep while it trims the schedule.
    pub fn sweep(&self, budget: usize) -> Result<Swept, Sweeping> {
        let swept = self.engine.sweep_for_user(budget);
        self.engine.time.offloaded.wait();
        swept
    }

    /// Subscribes to an event for each lease that ends from now on, buffering up to `capacity` of them.
    ///
    /// The first subscription scans every slot of the table, and starts the [sweeper](crate::table::Builder::sweeper)'s
    /// thread, so that expired leases are reported in time. While there are subscriptions, each release is reported,
    /// so a grant and release takes [several times as long](crate::docs::performance#histograms-and-subscriptions).
    /// If you need no `Released` events, pass `Causes::ALL.without(EndCause::Released)` to
    /// [`Builder::events`](crate::table::Builder::events), and releases stay fast.
    ///
    /// The whole buffer is allocated at once. While it is full, new events are dropped and
    /// [counted](Subscription::lost).
    ///
    /// # Errors
    ///
    /// [`SubscribeError`]: the capacity is 0, or the thread could not be started.
    ///
    /// # Panics
    ///
    /// If the buffer would exceed `isize::MAX` bytes, as with a capacity of `usize::MAX`.
    pub fn subscribe(&self, capacity: usize) -> Result<Subscription<K>, SubscribeError>
    where
        S: Send + Sync + 'static,
    {
        self.engine.subscribe(capacity)
    }
}
