//! Figures as text for Prometheus.
//!
//! The functions are `#[inline]` or generic, so that only a program that exports metrics compiles them.

use core::fmt::{self, Write};
use core::time::Duration;

use crate::monitor::figures::{Figure, Value};
use crate::monitor::histogram::Histogram;
use crate::monitor::pool::PoolMetrics;
use crate::monitor::queue::QueueMetrics;
use crate::monitor::stats::Stats;

/// A text exposition format for metrics. Passed to [`Stats::to_text`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The text format of Prometheus, version 0.0.4, which all scrapers read.
    Prometheus,
    /// OpenMetrics 1.0, for scrapers that ask for it. Nothing may follow this text.
    OpenMetrics,
}

impl Format {
    /// Returns the value for the HTTP `Content-Type` header. Prometheus 3 rejects a response without it.
    #[must_use]
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

impl Stats {
    /// Renders the metrics for a Prometheus endpoint. For several [`Leases`](crate::Leases), use [`to_text`].
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use leasehold::metrics::Format;
    ///
    /// let leases = Leases::new();
    /// let (head, body) = (Format::Prometheus.content_type(), leases.stats().to_text(Format::Prometheus));
    /// println!("HTTP/1.1 200 OK\r\nContent-Type: {head}\r\n\r\n{body}");
    /// assert!(body.contains("\nleasehold_grants_total 0\n"));
    /// ```
    #[must_use]
    #[inline]
    pub fn to_text(&self, format: Format) -> String {
        write_all(format, lease_samples(None, self).collect())
    }
}

/// Renders the metrics of several [`Leases`](crate::Leases) or tables as one text, with each name as the label
/// `leases`.
///
/// # Example
///
/// ```
/// use leasehold::Leases;
/// use leasehold::metrics::{Format, to_text};
///
/// let (jobs, files) = (Leases::<u64>::default(), Leases::new());
/// let text = to_text(Format::Prometheus, [("jobs", jobs.stats()), ("files", files.stats())]);
/// assert!(text.contains("\nleasehold_grants_total{leases=\"files\"} 0\n"));
/// ```
#[must_use]
pub fn to_text<'a>(format: Format, stats: impl IntoIterator<Item = (&'a str, Stats)>) -> String {
    to_text_with_queues(format, stats, [])
}

/// Renders the metrics of named leases and job queues as one text. Separate texts cannot be concatenated in general, as
/// each metric may be described only once.
///
/// # Example
///
/// ```
/// use leasehold::metrics::{Format, to_text_with_queues};
/// use leasehold::{Leases, claims::Claims};
///
/// let (files, mails) = (Leases::new(), Claims::<String, ()>::new());
/// let text = to_text_with_queues(Format::OpenMetrics, [("files", files.stats())], [("mails", mails.metrics())]);
/// assert!(text.contains(r#"leasehold_queue_retries_total{queue="mails"} 0"#));
/// ```
#[must_use]
pub fn to_text_with_queues<'a>(
    format: Format,
    leases: impl IntoIterator<Item = (&'a str, Stats)>,
    queues: impl IntoIterator<Item = (&'a str, QueueMetrics)>,
) -> String {
    let leases: Vec<_> = leases.into_iter().collect();
    let mut samples: Vec<_> =
        leases.iter().flat_map(|(name, stats)| lease_samples(Some(name), stats)).collect();
    for (name, metrics) in queues {
        let labels = |state| Labels([("queue", Some(name)), ("state", state)]);
        samples.extend(metrics.figures().map(|(state, figure)| (labels(state), figure)));
    }
    write_all(format, samples)
}

impl QueueMetrics {
    /// Renders the metrics as text for Prometheus, with `queue` as a label. For several queues, or together with
    /// leases, use [`to_text_with_queues`].
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{claims::Claims, metrics::Format};
    ///
    /// let mails = Claims::new();
    /// mails.push("welcome", ())?;
    /// let text = mails.metrics().to_text(Format::Prometheus, "mails");
    /// assert!(text.contains(r#"leasehold_queue_jobs{queue="mails",state="ready"} 1"#));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    #[inline]
    pub fn to_text(&self, format: Format, queue: &str) -> String {
        to_text_with_queues(format, [], [(queue, *self)])
    }
}

impl PoolMetrics {
    /// Renders the metrics as text for Prometheus, with `pool` as a label.
    ///
    /// In [`Format::Prometheus`], you can append it to the text of leases and queues, but not to that of another pool:
    /// each metric may be described only once. A `Reporter` for each pool exports several.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Pool, metrics::Format};
    /// use std::time::Duration;
    ///
    /// let pool = Pool::new(2, Duration::from_secs(30))?;
    /// pool.run(|_| ()).wait()?;
    /// let text = pool.metrics().to_text(Format::Prometheus, "images");
    /// assert!(text.contains(r#"leasehold_pool_finished_total{pool="images"} 1"#));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    #[inline]
    pub fn to_text(&self, format: Format, pool: &str) -> String {
        let labels = |state| Labels([("pool", Some(pool)), ("state", state)]);
        write_all(format, self.figures().map(|(state, figure)| (labels(state), figure)).into())
    }
}

type Sample<'a> = (Labels<'a>, Figure<'a>);

#[inline]
fn lease_samples<'a>(name: Option<&'a str>, stats: &'a Stats) -> impl Iterator<Item = Sample<'a>> {
    stats.iter().map(move |figure| (Labels([("leases", name), ("cause", figure.cause)]), figure))
}

#[inline]
fn write_all(format: Format, mut figures: Vec<Sample<'_>>) -> String {
    let mut text = String::new();
    // All samples of a name must follow its description, so they are taken out name by name.
    while let Some(&(_, first)) = figures.first() {
        let (family, rest): (Vec<_>, Vec<_>) =
            figures.into_iter().partition(|(_, figure)| figure.name == first.name);
        write_family(&mut text, format, &family).expect("writing to a string does not fail");
        figures = rest;
    }
    if format == Format::OpenMetrics {
        text.push_str("# EOF\n");
    }
    text
}

/// Writes the description of a name, and all its samples.
#[inline]
fn write_family(text: &mut String, format: Format, figures: &[Sample<'_>]) -> fmt::Result {
    let Some((_, Figure { name, unit, description, value, .. })) = figures.first() else {
        return Ok(());
    };
    let unit = if *unit == "s" { "_seconds" } else { "" };
    let family = format!("{}{unit}", name.replace('.', "_"));
    let (kind, suffix) = match value {
        Value::Counter(_) => ("counter", "_total"),
        Value::Gauge(_) => ("gauge", ""),
        Value::Histogram(_) => ("histogram", ""),
    };
    // OpenMetrics describes a counter by its name without the suffix.
    let described = if format == Format::OpenMetrics { "" } else { suffix };
    writeln!(text, "# TYPE {family}{described} {kind}")?;
    if format == Format::OpenMetrics && !unit.is_empty() {
        writeln!(text, "# UNIT {family} seconds")?;
    }
    writeln!(text, "# HELP {family}{described} {description}")?;
    for (labels, figure) in figures {
        match figure.value {
            Value::Counter(count) => writeln!(text, "{family}{suffix}{} {count}", labels.braced())?,
            Value::Gauge(now) => writeln!(text, "{family}{} {now}", labels.braced())?,
            Value::Histogram(durations) => write_histogram(text, &family, labels, durations)?,
        }
    }
    Ok(())
}

#[inline]
fn write_histogram(
    text: &mut String,
    family: &str,
    labels: &Labels<'_>,
    durations: &Histogram,
) -> fmt::Result {
    for (bound, count) in durations.buckets() {
        let bound = match bound {
            Duration::MAX => "+Inf".to_owned(),
            // As `5.0`: so it is stored by every version of Prometheus.
            bound => format!("{:?}", bound.as_secs_f64()),
        };
        writeln!(text, "{family}_bucket{{{}le=\"{bound}\"}} {count}", labels.listed())?;
    }
    writeln!(text, "{family}_sum{} {}", labels.braced(), durations.sum().as_secs_f64())?;
    writeln!(text, "{family}_count{} {}", labels.braced(), durations.count())
}

/// The names and values of a sample's labels. A label without a value is omitted.
struct Labels<'a>([(&'static str, Option<&'a str>); 2]);

impl Labels<'_> {
    /// Returns the labels, each with a comma behind it.
    #[inline]
    fn listed(&self) -> String {
        let escape =
            |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let labels = self.0.into_iter();
        labels.filter_map(|(name, value)| Some(format!("{name}=\"{}\",", escape(value?)))).collect()
    }

    /// Returns the labels in braces, or nothing if there are none.
    #[inline]
    fn braced(&self) -> String {
        match self.listed().trim_end_matches(',') {
            "" => String::new(),
            labels => format!("{{{labels}}}"),
        }
    }
}
