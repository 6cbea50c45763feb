//! Figures for the `metrics` crate.

use std::collections::HashMap;

use ::metrics::{
    Label, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use crate::counters::measures::{BOUNDS, BUCKETS};
use crate::monitor::figures::{Figure, Value};
use crate::monitor::histogram::Histogram;
use crate::monitor::pool::PoolMetrics;
use crate::monitor::queue::QueueMetrics;
use crate::monitor::stats::Stats;

/// An exporter for the [`metrics`](https://docs.rs/metrics) crate. It does nothing in the background, so call
/// [`report`](Self::report) on each scrape or every few seconds.
///
/// It uses the metric names of [`Stats::iter`], with the reporter's name as the label `leases`. The manual has
/// the [exporter settings](crate::docs::metrics#tracing-and-other-exporters) that its Prometheus alerts need.
///
/// Keep one reporter for each name: a new one records all histogram samples again. If you replace the `Leases`, queue
/// or pool, keep the reporter. If any counter of a snapshot has fallen, it takes all to have restarted from zero, and adds
/// their new counts. So report the snapshots of one source, in the order in which they were taken. If scrapes share a
/// reporter through a lock, take each snapshot under that lock. For the same reason, give each `Leases`, table, queue
/// and pool its own reporter.
///
/// It replays each histogram sample as its bucket's upper bound, so sums are too high, and busy sessions should use
/// [`Stats::to_text`].
///
/// # Example
///
/// ```
/// use leasehold::Leases;
/// use leasehold::metrics::Reporter;
///
/// let leases = Leases::new();
/// let mut reporter = Reporter::new("jobs");
/// // In the handler of `/metrics`, before the exporter writes its text:
/// reporter.report(&leases.stats());
/// ```
#[derive(Debug)]
#[cfg_attr(docsrs, doc(cfg(feature = "metrics")))]
pub struct Reporter {
    leases: String,
    /// What was reported of each histogram. Its recorder takes single values, so each report adds the new ones.
    reported: HashMap<&'static str, [u64; BUCKETS]>,
    /// By name and cause. The recorder ignores a value that is lower than the last.
    counters: HashMap<(&'static str, Option<&'static str>), Total>,
}

/// The sum of a counter over its restarts.
#[derive(Debug, Default)]
struct Total {
    before_restart: u64,
    latest: u64,
}

impl Reporter {
    /// Creates a reporter whose metrics have this name as the label `leases`.
    #[must_use]
    pub fn new(leases: impl Into<String>) -> Self {
        Self { leases: leases.into(), reported: HashMap::new(), counters: HashMap::new() }
    }

    /// Returns the histogram bucket bounds in seconds, for configuring an exporter.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::metrics::Reporter;
    ///
    /// assert_eq!(Reporter::buckets()[..3], [0.001, 0.002, 0.005]);
    /// ```
    #[must_use]
    pub fn buckets() -> [f64; 21] {
        BOUNDS.map(|bound| bound.as_secs_f64())
    }

    /// Publishes the metrics to the installed recorder.
    pub fn report(&mut self, stats: &Stats) {
        self.detect_restart(stats.iter().collect());
        for figure in stats {
            let mut labels = vec![Label::new("leases", self.leases.clone())];
            labels.extend(figure.cause.map(|cause| Label::new("cause", cause)));
            self.set(figure, labels);
        }
    }

    /// Publishes the metrics of a job queue, with this reporter's name as the label `queue`.
    pub fn report_queue(&mut self, metrics: &QueueMetrics) {
        self.report_by_state("queue", &metrics.figures());
    }

    /// Publishes the metrics of a thread pool, with this reporter's name as the label `pool`.
    ///
    /// Use one reporter for each pool. A shared one mistakes the lower counts of another pool for a restart, and so counts
    /// the same closures again on each scrape.
    pub fn report_pool(&mut self, metrics: &PoolMetrics) {
        self.report_by_state("pool", &metrics.figures());
    }

    /// Publishes figures that may have a `state`, with this reporter's name as `label`.
    fn report_by_state(
        &mut self,
        label: &'static str,
        figures: &[(Option<&'static str>, Figure<'_>)],
    ) {
        self.detect_restart(figures.iter().map(|&(_, figure)| figure).collect());
        for &(state, figure) in figures {
            let mut labels = vec![Label::new(label, self.leases.clone())];
            labels.extend(state.map(|state| Label::new("state", state)));
            self.set(figure, labels);
        }
    }

    /// Restarts all counters and histograms of a snapshot if one of its counters has fallen.
    fn detect_restart(&mut self, snapshot: Vec<Figure<'_>>) {
        let has_fallen = |figure: &Figure<'_>| {
            let total = self.counters.get(&(figure.name, figure.cause));
            matches!((figure.value, total), (Value::Counter(count), Some(total)) if count < total.latest)
        };
        if !snapshot.iter().any(has_fallen) {
            return;
        }
        for figure in snapshot {
            self.reported.remove(figure.name);
            if let Some(total) = self.counters.get_mut(&(figure.name, figure.cause)) {
                total.before_restart = total.before_restart.saturating_add(total.latest);
                total.latest = 0;
            }
        }
    }

    fn set(&mut self, figure: Figure<'_>, labels: Vec<Label>) {
        let Figure { name, description, .. } = figure;
        let unit = if figure.unit == "s" { Unit::Seconds } else { Unit::Count };
        match figure.value {
            Value::Counter(count) => {
                describe_counter!(name, unit, description);
                let total = self.counters.entry((name, figure.cause)).or_default();
                total.latest = count;
                counter!(name, labels).absolute(total.before_restart.saturating_add(count));
            }
            Value::Gauge(now) => {
                describe_gauge!(name, unit, description);
                gauge!(name, labels).set(now);
            }
            Value::Histogram(durations) => {
                describe_histogram!(name, unit, description);
                self.add(name, labels, durations);
            }
        }
    }

    /// Records each duration that is new by the upper bound of its bucket.
    fn add(&mut self, name: &'static str, labels: Vec<Label>, durations: &Histogram) {
        let histogram = histogram!(name, labels);
        let reported = self.reported.entry(name).or_insert([0; BUCKETS]);
        // Those beyond the last bound are recorded by the next one.
        let bounds = Self::buckets().into_iter().chain([10_000.0]);
        for ((bound, count), reported) in bounds.zip(durations.counts()).zip(reported) {
            let new = count.saturating_sub(*reported);
            histogram.record_many(bound, usize::try_from(new).unwrap_or(usize::MAX));
            *reported = count;
        }
    }
}
