//! Who holds what, since when, and who waits for it.

use core::time::Duration;
use std::collections::HashMap;

use crate::holder::leases::Leases;
use crate::holder::role::Mode;
use crate::holder::state::Tenure;
use crate::id::Token;
use crate::monitor::stats::Stats;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::Ordering;

/// A lease that is held. Returned by [`Leases::holdings`].
///
/// # Example
///
/// See [`Leases::holdings`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Holding<K = String> {
    /// The resource.
    pub key: K,
    /// The name of its holder.
    pub holder: Arc<str>,
    /// The fencing token of the lease.
    pub token: Token,
    /// For how long the lease has been held.
    pub held_for: Duration,
    /// How long the lease is valid if its work does not renew it.
    pub remaining: Duration,
    /// The names of the holders that wait for the resource, the next one first.
    /// If a key has several permits or readers, only the oldest lists them.
    pub waiting: Vec<Arc<str>>,
    /// Whether it is a plain lease, a permit, or a shared or exclusive lease.
    #[cfg_attr(feature = "serde", serde(default))]
    pub mode: Mode,
}

impl<K: Key> Leases<K> {
    /// Returns all leases that are held, the oldest one first: who holds what, since when, and who waits for it.
    ///
    /// Each entry is as of one moment, but not all as of the same. Leases that were acquired from the
    /// [table](crate::table) directly are not among them.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let lease = leases.holder("worker 7", Duration::from_secs(30)).acquire("report").wait()?;
    /// for held in leases.holdings() {
    ///     println!("{} has {} for {:?}, and {} wait", held.holder, held.key, held.held_for, held.waiting.len());
    /// }
    /// assert_eq!(leases.holdings()[0].token, lease.token());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn holdings(&self) -> Vec<Holding<K>> {
        let leases = self.state();
        let waiting = leases.table.base().waiting().into_iter();
        let mut waiting: HashMap<K, _> = waiting.map(|it| (it.key, it.waiters)).collect();
        let mut holdings: Vec<_> = leases.tenures().iter().filter_map(|it| it.holding()).collect();
        for holding in holdings.iter_mut().filter(|it| it.mode == Mode::Plain) {
            let waiters = waiting.remove(&holding.key).unwrap_or_default();
            let names =
                waiters.iter().filter_map(|waiter| leases.name(waiter.holder, &holding.key));
            holding.waiting = names.collect();
        }
        holdings.sort_by_key(|holding| core::cmp::Reverse(holding.held_for));
        if let Some(slots) = leases.slots.get() {
            slots.list_waiters(
                &mut holdings.iter_mut().map(|it| (&it.key, it.mode, &mut it.waiting)),
            );
        }
        holdings
    }

    /// Returns the figures: what has happened to leases so far, how many there are, and how near they came to being
    /// lost. Export them to your monitoring: [watching leases](crate::docs::watching).
    ///
    /// The figures include those of the table, if leases are also acquired from the [table](crate::table) directly.
    /// Nothing is measured on fast paths. The call itself looks at every lease.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use leasehold::metrics::Format;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// drop(leases.holder("worker 7", Duration::from_secs(30)).acquire("report").wait()?);
    /// let stats = leases.stats();
    /// assert_eq!((stats.grants, stats.releases, stats.held), (1, 1, 0));
    /// println!("{}", stats.to_text(Format::Prometheus)); // For Prometheus.
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn stats(&self) -> Stats {
        let leases = self.state();
        let held_for = leases.tenures().into_iter().filter_map(|tenure| tenure.held_for());
        Stats {
            longest_held: held_for.max(),
            // Relaxed: a figure, on which nothing rests.
            overruns: leases.overruns.load(Ordering::Relaxed),
            ..leases
                .slots
                .get()
                .iter()
                .fold(leases.table.stats(), |sum, it| sum.plus(&it.table().stats()))
        }
    }
}

impl<K: Key> Tenure<K> {
    /// Returns for how long the lease has been held; `None` if it is not held.
    fn held_for(&self) -> Option<Duration> {
        let began = self.held().filter(|_| !self.is_provisional()).and_then(|_| self.began())?;
        let table = self.holder.table();
        Some(table.base().rate().duration_floor(table.base().now().saturating_sub(began)))
    }

    /// Returns the lease as users see it, without the holders that wait; `None` if it is not held.
    fn holding(&self) -> Option<Holding<K>> {
        Some(Holding {
            held_for: self.held_for()?,
            key: self.key.clone(),
            holder: self.holder.name.clone(),
            token: self.lease().token(),
            remaining: self.remaining(),
            waiting: Vec::new(),
            mode: self.mode(),
        })
    }
}
