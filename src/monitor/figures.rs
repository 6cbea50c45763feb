//! Figures with their names, for exporters.

use crate::monitor::histogram::Histogram;
use crate::monitor::stats::Stats;

/// One metric of [`Stats`], with the metadata that an exporter needs. Returned by [`Stats::iter`].
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Figure<'a> {
    /// The OpenTelemetry-style name, without a unit, such as `leasehold.grants`.
    pub name: &'static str,
    /// The value of the `cause` label, if several series share this name.
    pub cause: Option<&'static str>,
    /// The unit: `s` for seconds, or what is counted, such as `{lease}`.
    pub unit: &'static str,
    /// A one-sentence description.
    pub description: &'static str,
    /// The current value.
    pub value: Value<'a>,
}

/// The value of a [`Figure`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// A monotonic counter.
    Counter(u64),
    /// A value that can rise and fall.
    Gauge(f64),
    /// A distribution of durations.
    Histogram(&'a Histogram),
}

/// A row of a metrics table: how one value of a snapshot `S` is exported.
pub(crate) struct Metric<S> {
    name: &'static str,
    cause: Option<&'static str>,
    unit: &'static str,
    description: &'static str,
    read: fn(&S) -> Value<'_>,
}

impl<S> Metric<S> {
    pub(crate) const fn new(
        name: &'static str,
        unit: &'static str,
        read: fn(&S) -> Value<'_>,
        description: &'static str,
    ) -> Self {
        Self { name, cause: None, unit, description, read }
    }

    /// Sets the `cause` label. Rows of one name must be adjacent.
    pub(crate) const fn cause(self, cause: &'static str) -> Self {
        Self { cause: Some(cause), ..self }
    }

    /// Reads the metric from a snapshot.
    pub(crate) fn of<'a>(&self, snapshot: &'a S) -> Figure<'a> {
        let Self { name, cause, unit, description, read } = *self;
        Figure { name, cause, unit, description, value: read(snapshot) }
    }
}

const fn ends(cause: &'static str, read: fn(&Stats) -> Value<'_>) -> Metric<Stats> {
    Metric::new("leasehold.ends", "{lease}", read, "Leases that ended, by cause.").cause(cause)
}

pub(super) const OVERRUNS: Metric<Stats> = Metric::new(
    "leasehold.overruns",
    "{lease}",
    |s| Value::Counter(s.overruns),
    "Leases that had expired before their holders released them.",
);

/// Every metric of [`Stats`], in export order.
#[rustfmt::skip]
const METRICS: &[Metric<Stats>] = &[
    Metric::new("leasehold.grants", "{lease}", |s| Value::Counter(s.grants),
        "Leases that were granted."),
    ends("released", |s| Value::Counter(s.releases)),
    ends("expired", |s| Value::Counter(s.expirations)),
    ends("revoked", |s| Value::Counter(s.revocations)),
    ends("taken", |s| Value::Counter(s.takeovers)),
    ends("unreachable", |s| Value::Counter(s.unreachable)),
    Metric::new("leasehold.revocations", "{lease}", |s| Value::Counter(s.revocations + s.notices),
        "Leases that were revoked, at once or with a grace."),
    OVERRUNS,
    Metric::new("leasehold.renewals", "{renewal}", |s| Value::Counter(s.renewals),
        "Renewals that moved the end of a lease. Most renewals find enough time left, and move nothing."),
    Metric::new("leasehold.stale_calls", "{call}", |s| Value::Counter(s.stale),
        "Renewals and releases that failed as the lease was over."),
    Metric::new("leasehold.refusals", "{request}", |s| Value::Counter(s.refusals),
        "Requests that were refused as the resource was held."),
    Metric::new("leasehold.waits", "{request}", |s| Value::Counter(s.waits),
        "Requests that waited in a queue."),
    Metric::new("leasehold.hand_overs", "{lease}", |s| Value::Counter(s.hand_overs),
        "Leases that went directly to the next waiter."),
    Metric::new("leasehold.evictions", "{resource}", |s| Value::Counter(s.evictions),
        "Idle resources that were evicted."),
    Metric::new("leasehold.unanswered", "{request}", |s| Value::Counter(s.unanswered),
        "Requests to a remote backend that failed or timed out."),
    Metric::new("leasehold.held", "{lease}", |s| Value::Gauge(s.held as f64),
        "Leases that are held."),
    Metric::new("leasehold.waiting", "{request}", |s| Value::Gauge(s.waiting as f64),
        "Requests that wait in a queue."),
    Metric::new("leasehold.held.longest", "s", |s| Value::Gauge(s.longest_held.unwrap_or_default().as_secs_f64()),
        "For how long the oldest lease has been held."),
    Metric::new("leasehold.wait.duration", "s", |s| Value::Histogram(&s.wait_duration),
        "How long requests waited in a queue until they were granted."),
    Metric::new("leasehold.expiration.delay", "s", |s| Value::Histogram(&s.expiration_delay),
        "How long after their deadlines expired leases were ended."),
    Metric::new("leasehold.renewal.remaining", "s", |s| Value::Histogram(&s.renewal_remaining),
        "How long leases were still valid when they were renewed."),
];

impl Stats {
    /// Returns each metric with its name and unit. Series that share a name are adjacent.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use leasehold::metrics::Value;
    ///
    /// for figure in Leases::new().stats().iter() {
    ///     match figure.value {
    ///         Value::Counter(count) => println!("{} {count}", figure.name),
    ///         Value::Gauge(now) => println!("{} {now}", figure.name),
    ///         Value::Histogram(durations) => println!("{} {:?}", figure.name, durations.quantile(0.99)),
    ///     }
    /// }
    /// ```
    pub fn iter(&self) -> std::vec::IntoIter<Figure<'_>> {
        METRICS.iter().map(|metric| metric.of(self)).collect::<Vec<_>>().into_iter()
    }
}

impl<'a> IntoIterator for &'a Stats {
    type Item = Figure<'a>;
    type IntoIter = std::vec::IntoIter<Figure<'a>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
