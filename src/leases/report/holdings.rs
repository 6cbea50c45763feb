//! Who holds what, since when, and who waits for it.

use core::time::Duration;
use std::collections::HashMap;

use crate::collections::sort::{rank_of, sort_by_rank};
use crate::id::Token;
use crate::key::Key;
use crate::leases::api::leases::Leases;
use crate::leases::common::role::{Mode, Role};
use crate::leases::state::{LeasesState, Tenure};
use crate::monitor::stats::Stats;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::Ordering;

/// A snapshot of a held lease. Returned by [`Leases::holdings`].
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
    /// How long the lease has been held.
    pub held_for: Duration,
    /// How long the lease stays valid, as [`Lease::remaining`](crate::Lease::remaining) returns it.
    pub remaining: Duration,
    /// The names of the waiting holders, in queue order. If a key has several permits or readers, only the oldest lists
    /// them.
    pub waiting: Vec<Arc<str>>,
    /// Whether it is a plain lease, a permit, or a shared or exclusive lease.
    #[cfg_attr(feature = "serde", serde(default))]
    pub mode: Mode,
}

impl<K: Key> Leases<K> {
    /// Returns all held leases, oldest first, with their holders, ages and waiters.
    ///
    /// The list is not an atomic snapshot: entries are read one at a time. It omits leases acquired directly from the
    /// [table](crate::table). It also omits a lease handed to a request that has not been polled since, because that
    /// has no token yet; [`owners`](Self::owners) names its holder.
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
        let mut holdings: Vec<_> = leases.tenures().iter().filter_map(holding).collect();
        sort_by_rank(&mut holdings, |holding| u64::MAX - rank_of(holding.held_for));
        add_waiters(leases, &mut holdings);
        holdings
    }

    /// Returns the metrics of these leases: counters, gauges and latency histograms. See [metrics and
    /// tracing](crate::docs::metrics) for how to export them.
    ///
    /// The metrics include leases acquired directly from the [table](crate::table). Nothing is timed on the fast path,
    /// but this call scans every lease.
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
        let ages = leases.tenures().into_iter().filter_map(|tenure| held_for(&tenure));
        let stats = leases.backends().fold(leases.control.stats(), |sum, it| sum.plus(&it.stats()));
        Stats {
            waiting: stats.waiting + leases.queues.get().map_or(0, |queues| queues.len()),
            longest_held: ages.max(),
            // Relaxed: a figure, on which nothing rests.
            overruns: leases.overruns.load(Ordering::Relaxed),
            overruns_source: leases.overruns_source,
            ..stats
        }
    }
}

/// Returns for how long a lease has been held, or `None` if it is not valid.
fn held_for<K: Key>(tenure: &Tenure<K>) -> Option<Duration> {
    tenure.held().filter(|_| !tenure.is_provisional())?;
    // The deadline decides, as a hung worker never notices that its lease has expired.
    tenure.until_deadline()?;
    let age = tenure.holder.time().now().saturating_sub(tenure.began()?);
    Some(tenure.holder.leases.rate.duration_floor(age))
}

/// Returns a lease as users see it, without its waiters.
fn holding<K: Key>(tenure: &Tenure<K>) -> Option<Holding<K>> {
    Some(Holding {
        held_for: held_for(tenure)?,
        key: tenure.key.clone(),
        holder: tenure.holder.name.to_shared(),
        token: tenure.lease().token(),
        remaining: tenure.remaining(),
        waiting: Vec::new(),
        mode: tenure.mode(),
    })
}

/// Stores the names of each queue's waiters in the first holding that they wait for.
fn add_waiters<K: Key>(leases: &LeasesState<K>, holdings: &mut [Holding<K>]) {
    // A key has up to three queues: for its plain lease, its permits, and its shared and exclusive leases.
    let (plain, others) = (leases.plain_queues(), leases.permit_queues());
    let mut queues = HashMap::new();
    for (is_plain, of_backend) in [(true, &plain), (false, &others)] {
        queues.extend(of_backend.iter().map(|it| ((&it.key, is_plain, it.needs_one), &it.waiters)));
    }
    for Holding { key, mode, waiting, .. } in holdings {
        let (is_plain, is_permit) = (*mode == Mode::Plain, matches!(mode, Mode::Permit { .. }));
        let Some(waiters) = queues.remove(&(&*key, is_plain, is_permit)) else { continue };
        // An id may belong to another request by now.
        let requests = waiters.iter().filter_map(|&id| leases.tenure(id));
        let same = requests.filter(|it| it.key == *key && (it.role() == Role::Plain) == is_plain);
        *waiting = same.map(|it| it.holder.name.to_shared()).collect();
    }
}
