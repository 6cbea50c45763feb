//! The figures of a table, or of all leases that it grants.

use core::time::Duration;

use crate::clock::TickRate;
use crate::counters::measures::Measure;
use crate::counters::stripes::{Counter, Stripes};
use crate::id::SourceId;
use crate::monitor::histogram::Histogram;

/// The metrics of a set of leases: counters, gauges and latency histograms. Returned by
/// [`Leases::stats`](crate::Leases::stats) and [`LeaseTable::stats`](crate::table::LeaseTable::stats).
///
/// This is not an atomic snapshot: under concurrent use, the fields may be from slightly different instants. Each is
/// exact once the leases are quiescent.
///
/// Export the metrics with [`to_text`](Self::to_text) for Prometheus, or with [`iter`](Self::iter). [Metrics and
/// tracing](crate::docs::metrics) says which to alert on.
///
/// # Example
///
/// ```
/// use leasehold::Leases;
/// use std::time::Duration;
///
/// let leases = Leases::new();
/// let lease = leases.holder("worker 7", Duration::from_secs(30)).acquire("report").wait()?;
/// let stats = leases.stats();
/// assert_eq!((stats.grants, stats.held, stats.expirations), (1, 1, 0));
/// # drop(lease);
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(default))]
pub struct Stats {
    /// Leases that were granted.
    pub grants: u64,
    /// Acquisitions that were rejected because the key was held or had waiters.
    pub refusals: u64,
    /// Successful renewals. For a [`Lease`](crate::Lease), only those that moved the deadline count; most find enough
    /// time left and do not. The end of each wait or long call counts too, as it moves the deadline back.
    pub renewals: u64,
    /// Leases that their holders released, or that ended with their holder.
    pub releases: u64,
    /// Leases that expired. A lease is counted when a sweep or another operation finds that it has expired. If a thread
    /// is paused inside a release until then, its lease counts here although the release succeeds.
    pub expirations: u64,
    /// Leases that were revoked and ended at once, with [`Revoke::Now`](crate::table::Revoke::Now).
    pub revocations: u64,
    /// Leases that were revoked with a grace period, as by [`Leases::revoke`](crate::Leases::revoke). Each also counts
    /// as a release or an expiration when it ends.
    pub notices: u64,
    /// Leases that ended because the same holder was granted the resource again.
    pub takeovers: u64,
    /// Renewals and releases that failed because the lease had ended, or because their token was never issued.
    pub stale: u64,
    /// Leases that had expired before their holders released or dropped them: see
    /// [`Leases::overruns`](crate::Leases::overruns). Always 0 for a table.
    pub overruns: u64,
    /// Idle resources that were evicted by a sweep, or to make room for others.
    pub evictions: u64,
    /// Acquisitions that waited in a queue.
    pub waits: u64,
    /// Leases that went directly from one holder to the next waiter. They are part of `grants`.
    pub hand_overs: u64,
    /// Leases that are held now. A lease that has expired is included until it is counted as expired.
    pub held: u64,
    /// Requests that wait in a queue now.
    pub waiting: u64,
    /// The age of the oldest held lease. `None` if no lease is held, or for a table that does not store grant times,
    /// which [`Builder::events`](crate::table::Builder::events) enables.
    pub longest_held: Option<Duration>,
    /// How long requests waited in a queue until they were granted.
    pub wait_duration: Histogram,
    /// The delay between an expired lease's deadline and the moment its key was freed.
    pub expiration_delay: Histogram,
    /// The time that leases had left when they were renewed. A sample in the lowest buckets is a near miss: a pause of
    /// that length would have expired the lease.
    pub renewal_remaining: Histogram,
    /// Remote leases that were lost because the backend did not confirm a renewal in time.
    pub unreachable: u64,
    /// Requests to a remote backend that failed or timed out. This rises before the first lease is lost to an outage.
    pub unanswered: u64,
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) source: SourceId,
    /// The `Leases` that has counted the overruns. Several can share the table or connection that counts all else.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) overruns_source: SourceId,
}

impl Stats {
    /// Returns the metrics of two disjoint sets of leases together, with the sources of the first.
    #[cfg(feature = "leases")]
    pub(crate) fn plus(&self, other: &Self) -> Self {
        Self {
            grants: self.grants + other.grants,
            refusals: self.refusals + other.refusals,
            renewals: self.renewals + other.renewals,
            releases: self.releases + other.releases,
            expirations: self.expirations + other.expirations,
            revocations: self.revocations + other.revocations,
            notices: self.notices + other.notices,
            takeovers: self.takeovers + other.takeovers,
            stale: self.stale + other.stale,
            overruns: self.overruns + other.overruns,
            evictions: self.evictions + other.evictions,
            waits: self.waits + other.waits,
            hand_overs: self.hand_overs + other.hand_overs,
            held: self.held + other.held,
            waiting: self.waiting + other.waiting,
            longest_held: self.longest_held.max(other.longest_held),
            wait_duration: self.wait_duration.plus(&other.wait_duration),
            expiration_delay: self.expiration_delay.plus(&other.expiration_delay),
            renewal_remaining: self.renewal_remaining.plus(&other.renewal_remaining),
            unreachable: self.unreachable + other.unreachable,
            unanswered: self.unanswered + other.unanswered,
            source: self.source,
            overruns_source: self.overruns_source,
        }
    }

    /// Reads the counters and the histograms.
    pub(crate) fn read(stripes: &Stripes, rate: TickRate) -> Self {
        let histogram = |what| match stripes.measures() {
            Some(measures) => Histogram::new(measures.read(what), rate),
            None => Histogram::default(),
        };
        // Ends come first: a lease that is granted and ends meanwhile does not count as ended only.
        let (releases, expirations) =
            (stripes.sum(Counter::Release), stripes.sum(Counter::Expiration));
        let (revocations, takeovers) =
            (stripes.sum(Counter::Revocation), stripes.sum(Counter::Taken));
        let grants = stripes.sum(Counter::Grant);
        let heartbeats = histogram(Measure::Heartbeat);
        Self {
            grants,
            refusals: stripes.sum(Counter::Refusal),
            renewals: stripes.sum(Counter::Renewal) + heartbeats.count(),
            releases,
            expirations,
            revocations,
            notices: stripes.sum(Counter::Notice),
            takeovers,
            stale: stripes.sum(Counter::Stale),
            evictions: stripes.sum(Counter::Eviction),
            waits: stripes.sum(Counter::Wait),
            hand_overs: stripes.sum(Counter::HandOver),
            held: grants.saturating_sub(releases + expirations + revocations + takeovers),
            wait_duration: histogram(Measure::WaitDuration),
            expiration_delay: histogram(Measure::ExpirationDelay),
            renewal_remaining: histogram(Measure::RenewalRemaining).plus(&heartbeats),
            ..Self::default()
        }
    }
}
