//! Exports the metrics of sets, as text for Prometheus and to the `metrics` crate.

use leasehold::metrics::Format;

use crate::stats::Stats;

#[derive(Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
}

/// How one field of [`Stats`] is exported.
struct Metric {
    /// The OpenTelemetry-style name.
    name: &'static str,
    kind: Kind,
    description: &'static str,
    read: fn(&Stats) -> u64,
}

const METRICS: [Metric; 7] = [
    Metric {
        name: "leasehold.actors.running",
        kind: Kind::Gauge,
        description: "Instances, including those that start, stop or wait for a backoff.",
        read: |stats| stats.running as u64,
    },
    Metric {
        name: "leasehold.actors.starts",
        kind: Kind::Counter,
        description: "Attempts to load the state of an actor.",
        read: |stats| stats.starts,
    },
    Metric {
        name: "leasehold.actors.failures",
        kind: Kind::Counter,
        description: "Instances that failed, and lost their unsaved state.",
        read: |stats| stats.failures,
    },
    Metric {
        name: "leasehold.actors.evictions",
        kind: Kind::Counter,
        description: "Instances that were stopped to make room.",
        read: |stats| stats.evictions,
    },
    Metric {
        name: "leasehold.actors.rejections",
        kind: Kind::Counter,
        description: "Messages that were rejected because of overload.",
        read: |stats| stats.rejections,
    },
    Metric {
        name: "leasehold.actors.lost_messages",
        kind: Kind::Counter,
        description: "One-way messages that were accepted, and dropped unread.",
        read: |stats| stats.lost_messages,
    },
    Metric {
        name: "leasehold.actors.lost_timers",
        kind: Kind::Counter,
        description: "Timers that were dropped without a run or a stop.",
        read: |stats| stats.lost_timers,
    },
];

impl Stats {
    /// Renders the metrics as text for Prometheus, with `name` as the label `actors`.
    ///
    /// In [`Format::Prometheus`], you can append it to the text of leases, queues and pools. For several sets, use
    /// [`to_text`].
    #[must_use]
    pub fn to_text(&self, format: Format, name: &str) -> String {
        to_text(format, [(name, *self)])
    }
}

/// Renders the metrics of several sets as one text, with each name as the label `actors`.
///
/// The texts of single sets cannot be concatenated, as each metric may be described only once.
///
/// # Example
///
/// ```
/// use leasehold_actors::{Format, Stats, to_text};
///
/// fn scrape(rooms: Stats, users: Stats) -> String {
///     to_text(Format::Prometheus, [("rooms", rooms), ("users", users)])
/// }
/// ```
#[must_use]
pub fn to_text<'a>(format: Format, sets: impl IntoIterator<Item = (&'a str, Stats)>) -> String {
    let sets = Vec::from_iter(sets);
    let mut text = String::new();
    for metric in &METRICS {
        let family = metric.name.replace('.', "_");
        let (kind, sample) = match metric.kind {
            Kind::Counter => ("counter", format!("{family}_total")),
            Kind::Gauge => ("gauge", family.clone()),
        };
        // OpenMetrics describes a counter by its name without the suffix.
        let described = if format == Format::OpenMetrics { &family } else { &sample };
        text += &format!("# TYPE {described} {kind}\n");
        text += &format!("# HELP {described} {}\n", metric.description);
        for (name, stats) in &sets {
            text += &format!("{sample}{{actors=\"{}\"}} {}\n", escape(name), (metric.read)(stats));
        }
    }
    if format == Format::OpenMetrics {
        text += "# EOF\n";
    }
    text
}

fn escape(label: &str) -> String {
    label.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

/// Publishes `stats` to the installed recorder. Each counter grows by what has happened since `previous`.
#[cfg(feature = "metrics")]
pub(crate) fn report(name: &str, previous: Option<Stats>, stats: Stats) {
    use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

    let labels = [("actors", name.to_owned())];
    for metric in &METRICS {
        let value = (metric.read)(&stats);
        match metric.kind {
            Kind::Counter => {
                let reported = previous.as_ref().map_or(0, metric.read);
                describe_counter!(metric.name, Unit::Count, metric.description);
                counter!(metric.name, &labels).increment(value - reported);
            }
            Kind::Gauge => {
                describe_gauge!(metric.name, Unit::Count, metric.description);
                gauge!(metric.name, &labels).set(value as f64);
            }
        }
    }
}
