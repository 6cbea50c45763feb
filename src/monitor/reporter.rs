//! Figures for the `metrics` crate.

mod replay;

use core::time::Duration;
use std::collections::HashMap;
use std::time::SystemTime;

use ::metrics::{
    Label, Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use self::replay::Replay;
use crate::clock::wall;
use crate::counters::measures::BOUNDS;
use crate::id::{SourceId, TableId};
use crate::monitor::figures::{Figure, OVERRUNS, Value};
use crate::monitor::pool::PoolMetrics;
use crate::monitor::queue::QueueMetrics;
use crate::monitor::stats::Stats;

/// A reporter cannot tell which sources were dropped. It forgets those that were not reported for two whole periods.
const PERIOD: Duration = Duration::from_mins(30);
/// So many of the sources that were reported last are never forgotten. A `Leases` with overruns has two.
const SOURCES_KEPT: usize = 2 * 1024;

/// An exporter for the [`metrics`](https://docs.rs/metrics) crate. It does nothing in the background, so call
/// [`report`](Self::report) on each scrape or every few seconds.
///
/// It uses the metric names of [`Stats::iter`], with the reporter's name as the label `leases`. The manual has
/// the [exporter settings](crate::docs::metrics#tracing-and-other-exporters) that its Prometheus alerts need.
///
/// Keep one reporter for each name: a new one records all histogram samples again. Each snapshot knows its source, so the
/// reporter counts everything once, even if scrapes overlap or you replace the `Leases`, queue or pool. Counters and
/// histograms add up over the sources. It forgets a source only if that was not reported for an hour, and is not among the last 1,024.
/// Gauges show the snapshot that was reported last, so to watch those of several sources, give each its own name.
///
/// A snapshot that you build or deserialise has no source. Report such snapshots in order, as a counter that falls between
/// two of them counts as a restart.
///
/// The recorder takes single samples. So the reporter replays each within its bucket, such that they add up to the
/// histogram's sum. That takes time for each sample, so busy sessions should use [`Stats::to_text`].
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
    name: String,
    /// Each counter's sum over all sources.
    totals: HashMap<Series, u64>,
    /// By the label that has the reporter's name, and the source if it is known.
    sources: HashMap<(&'static str, Option<TableId>), Reported>,
    /// The number of reports so far.
    reports: u64,
    /// When the current period began. It ends with the first report after [`PERIOD`], so a pause in scraping is one period.
    ///
    /// It is on the wall clock, as reading an `Instant` panics on bare WebAssembly. A step of that clock ends one period.
    period_began: SystemTime,
    /// The number of reports before the previous period, and before the current one.
    reports_before: [u64; 2],
}

/// The name and the cause of a counter.
type Series = (&'static str, Option<&'static str>);

/// What was reported of one source.
#[derive(Debug, Default)]
struct Reported {
    /// The highest value of each. Snapshots are not atomic, so two that overlap may each be ahead in some counters.
    counters: HashMap<Series, u64>,
    histograms: HashMap<&'static str, Replay>,
    /// The number of its latest report.
    last_report: u64,
}

impl Reported {
    /// Returns whether a figure is a counter that was higher in an earlier report.
    fn is_ahead_of(&self, figure: &Figure<'_>) -> bool {
        let highest = self.counters.get(&(figure.name, figure.cause));
        matches!((figure.value, highest), (Value::Counter(count), Some(highest)) if count < *highest)
    }
}

impl Reporter {
    /// Creates a reporter whose metrics have this name as the label `leases`.
    #[must_use]
    pub fn new(leases: impl Into<String>) -> Self {
        Self {
            name: leases.into(),
            totals: HashMap::new(),
            sources: HashMap::new(),
            reports: 0,
            period_began: wall::now(),
            reports_before: [0; 2],
        }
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
        let mut stats = *stats;
        // Overruns have a source of their own. It takes up room only once it has counted one.
        if stats.overruns > 0 && stats.overruns_source.0.is_some() {
            self.publish("leases", stats.overruns_source, &[(None, OVERRUNS.of(&stats))]);
            stats.overruns = 0;
        }
        let figures = Vec::from_iter(stats.iter().map(|figure| (None, figure)));
        self.publish("leases", stats.source, &figures);
    }

    /// Publishes the metrics of a job queue, with this reporter's name as the label `queue`.
    pub fn report_queue(&mut self, metrics: &QueueMetrics) {
        self.publish("queue", metrics.source, &metrics.figures());
    }

    /// Publishes the metrics of a thread pool, with this reporter's name as the label `pool`.
    pub fn report_pool(&mut self, metrics: &PoolMetrics) {
        self.publish("pool", metrics.source, &metrics.figures());
    }

    /// Publishes figures that may have a `state`, with this reporter's name as `label`.
    fn publish(
        &mut self,
        label: &'static str,
        SourceId(source): SourceId,
        figures: &[(Option<&'static str>, Figure<'_>)],
    ) {
        self.forget_old_sources(wall::now());
        let reported = self.sources.entry((label, source)).or_default();

        // A known source has a lower counter only in a late snapshot. An unknown one may have been replaced.
        if source.is_none() && figures.iter().any(|(_, figure)| reported.is_ahead_of(figure)) {
            *reported = Reported::default();
        }
        self.reports += 1;
        reported.last_report = self.reports;

        for &(state, Figure { name, cause, unit, description, value }) in figures {
            let mut labels = vec![Label::new(label, self.name.clone())];
            labels.extend(cause.map(|cause| Label::new("cause", cause)));
            labels.extend(state.map(|state| Label::new("state", state)));
            let unit = if unit == "s" { Unit::Seconds } else { Unit::Count };
            match value {
                Value::Counter(count) => {
                    describe_counter!(name, unit, description);
                    let highest = reported.counters.entry((name, cause)).or_default();
                    let total = self.totals.entry((name, cause)).or_default();
                    *total = total.saturating_add(count.saturating_sub(*highest));
                    *highest = count.max(*highest);
                    counter!(name, labels).absolute(*total);
                }
                Value::Gauge(now) => {
                    describe_gauge!(name, unit, description);
                    gauge!(name, labels).set(now);
                }
                Value::Histogram(durations) => {
                    describe_histogram!(name, unit, description);
                    let replay = reported.histograms.entry(name).or_default();
                    replay.record_new(durations, &histogram!(name, labels));
                }
            }
        }
    }

    /// Ends the period if it is time, and forgets the sources that neither it nor the previous one has seen.
    fn forget_old_sources(&mut self, now: SystemTime) {
        let age = now.duration_since(self.period_began).unwrap_or_else(|back| back.duration());
        if age < PERIOD {
            return;
        }
        let [before_previous, before_current] = self.reports_before;
        self.reports_before = [before_current, self.reports];
        self.period_began = now;

        let Some(surplus) = self.sources.len().checked_sub(SOURCES_KEPT + 1) else { return };
        let mut last_reports = Vec::from_iter(self.sources.values().map(|it| it.last_report));
        let (_, newest_surplus, _) = last_reports.select_nth_unstable(surplus);
        let forgotten = before_previous.min(*newest_surplus);
        self.sources.retain(|_, it| it.last_report > forgotten);
        self.sources.shrink_to_fit();
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    /// Reports a snapshot of each source, in which one job has finished.
    fn scrape(reporter: &mut Reporter, sources: &[SourceId]) {
        for &source in sources {
            reporter.report_queue(&QueueMetrics { source, finished: 1, ..QueueMetrics::default() });
        }
    }

    fn sources(count: usize) -> Vec<SourceId> {
        Vec::from_iter((0..count).map(|_| SourceId::mint()))
    }

    fn pass(reporter: &mut Reporter, time: Duration) {
        reporter.period_began -= time;
        reporter.forget_old_sources(wall::now());
    }

    fn finished(reporter: &Reporter) -> u64 {
        reporter.totals[&("leasehold.queue.finished", None)]
    }

    #[test]
    fn a_source_is_forgotten_after_an_hour_without_a_report() {
        let mut reporter = Reporter::new("jobs");
        let lasting = sources(2_100);
        scrape(&mut reporter, &sources(1_000));
        // A pause of any length forgets nothing that the scrape before it has reported.
        for (time, remembered) in [(1_000 * PERIOD, 3_100), (PERIOD, 3_100), (PERIOD, 2_100)] {
            scrape(&mut reporter, &lasting);
            pass(&mut reporter, time);
            assert_eq!(reporter.sources.len(), remembered);
        }
        scrape(&mut reporter, &lasting);
        assert_eq!(finished(&reporter), 3_100);
    }

    #[test]
    fn reports_end_the_periods_also_if_the_clock_was_set_back() {
        let mut reporter = Reporter::new("jobs");
        scrape(&mut reporter, &sources(SOURCES_KEPT + 100));
        let now = wall::now();
        for began in [now - 2 * PERIOD, now + 1_000 * PERIOD, now - 2 * PERIOD] {
            reporter.period_began = began;
            scrape(&mut reporter, &sources(1));
        }
        assert_eq!(reporter.sources.len(), SOURCES_KEPT + 1);
    }

    #[test]
    fn the_sources_that_were_reported_last_are_never_forgotten() {
        let mut reporter = Reporter::new("jobs");
        let all = sources(SOURCES_KEPT + 100);
        scrape(&mut reporter, &all);
        for _ in 0..5 {
            pass(&mut reporter, PERIOD);
        }
        assert_eq!(reporter.sources.len(), SOURCES_KEPT);
        scrape(&mut reporter, &all[100..]);
        assert_eq!(finished(&reporter), all.len() as u64);
    }
}
