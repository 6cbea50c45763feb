//! Every series that the manual names, in the output of `to_text` and of `metrics-exporter-prometheus`.

use std::collections::BTreeMap;
use std::error::Error;

use leasehold::metrics::{Format, PoolMetrics, QueueMetrics, Reporter, Stats, to_text_with_queues};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};

use crate::support::{TERM, Task, World, own_process};

const MANUAL: &str = include_str!("../../docs/metrics.md");
const POOL_MANUAL: &str = include_str!("../../docs/pool.md");
const QUEUE_MANUAL: &str = include_str!("../../docs/claims.md");

/// Splits the start of a text into a metric's name and its labels or matchers.
fn series(text: &str) -> (&str, Vec<&str>) {
    let end = text.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap();
    let (name, rest) = text.split_at(end);
    let labels = rest.strip_prefix('{').map(|rest| rest.split_once('}').unwrap().0);
    (name, labels.into_iter().flat_map(|labels| labels.split(',')).map(str::trim).collect())
}

/// Returns whether a label satisfies a PromQL matcher. A regular expression must be a choice of literals.
fn satisfies(label: &str, matcher: &str) -> bool {
    let Some((name, pattern)) = matcher.split_once("=~") else { return label == matcher };
    assert!(!pattern.replace("[.]", "").contains('.'), "{matcher} also matches other values");
    let choices = pattern.trim_matches('"').replace("[.]", ".");
    choices.split('|').any(|value| label == format!("{name}=\"{value}\""))
}

fn samples(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| line.starts_with("leasehold"))
}

/// Checks every selector in the tables, queries and alerts of a page.
fn assert_has_series_of(page: &str, text: &str) {
    let mut checked = 0;
    // The other crates check their own.
    let is_own =
        |line: &&str| !line.contains("leasehold_postgres") && !line.contains("leasehold_actors");
    for line in page.lines().filter(is_own) {
        for (at, _) in line.match_indices("leasehold_") {
            let (name, matchers) = series(&line[at..]);
            // A table names a histogram without a suffix.
            let suffix = if line.contains("| histogram |") { "_bucket" } else { "" };
            let exists = samples(text).map(series).any(|(found, labels)| {
                found.strip_prefix(name) == Some(suffix)
                    && matchers.iter().all(|it| labels.iter().any(|label| satisfies(label, it)))
            });
            assert!(exists, "no series for {name}{matchers:?} in:\n{text}");
            checked += 1;
        }
    }
    assert!(checked > 5, "the page's metrics are not found");
}

/// Returns the value of each series to six decimals, with bucket bounds in one spelling.
pub(crate) fn values(text: &str) -> BTreeMap<String, f64> {
    let round = |value: &str| (value.parse::<f64>().unwrap() * 1e6).round() / 1e6;
    let pairs = samples(text).map(|line| line.rsplit_once(' ').unwrap());
    pairs.map(|(name, value)| (name.replace(".0\"", "\""), round(value))).collect()
}

/// Causes a late renewal, a hand-over and an overrun.
fn have_an_incident(world: &World) {
    let mut lease = world.acquire("ann", 1);
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    world.pass(TERM);
    lease.renew().unwrap();
    drop(lease);
    let _overrun = next.run().unwrap().unwrap();
    world.pass(TERM * 2);
}

fn own_text(format: Format, stats: Stats) -> String {
    to_text_with_queues(format, [("jobs", stats)], [("jobs", QueueMetrics::default())])
}

#[test]
fn to_text_has_every_series_of_the_manual() {
    let stats = World::new().leases.stats();
    for format in [Format::Prometheus, Format::OpenMetrics] {
        assert_has_series_of(MANUAL, &stats.to_text(format));
        assert_has_series_of(QUEUE_MANUAL, &own_text(format, stats));
    }
}

#[test]
fn both_exporters_have_the_series_of_a_pool() {
    let mut pool = PoolMetrics::default();
    [pool.queued, pool.running, pool.hung] = [1, 2, 3];
    [pool.finished, pool.panicked, pool.hangs, pool.rejected, pool.cancelled] = [4, 5, 6, 7, 8];
    let expected = r#"
leasehold_pool_closures{pool="a\"b",state="queued"} 1
leasehold_pool_closures{pool="a\"b",state="running"} 2
leasehold_pool_closures{pool="a\"b",state="hung"} 3
leasehold_pool_finished_total{pool="a\"b"} 4
leasehold_pool_panicked_total{pool="a\"b"} 5
leasehold_pool_hangs_total{pool="a\"b"} 6
leasehold_pool_rejected_total{pool="a\"b"} 7
leasehold_pool_cancelled_total{pool="a\"b"} 8"#;
    assert_has_series_of(POOL_MANUAL, expected);
    for format in [Format::Prometheus, Format::OpenMetrics] {
        assert_eq!(values(&pool.to_text(format, "a\"b")), values(expected));
    }
    let recorder = PrometheusBuilder::new().with_recommended_naming(true).build_recorder();
    metrics::with_local_recorder(&recorder, || Reporter::new("a\"b").report_pool(&pool));
    assert_eq!(values(&recorder.handle().render()), values(expected));
}

#[test]
fn the_exporter_has_every_series_of_the_manual_with_the_values_of_to_text() {
    own_process!();
    let recipe = MANUAL.split("```rust,ignore").nth(1).unwrap().split("```").next().unwrap();
    for line in recipe.lines() {
        assert!(include_str!("prometheus.rs").contains(line), "this is not tested: {line}");
    }
    let setup = include_str!("prometheus.rs").rsplit("let exporter =").next().unwrap();
    for line in setup.split(';').next().unwrap().lines() {
        assert!(recipe.contains(line.trim()), "the manual lacks: {line}");
    }
    follow_the_recipe().unwrap();
}

fn follow_the_recipe() -> Result<(), Box<dyn Error>> {
    let exporter = PrometheusBuilder::new()
        .with_recommended_naming(true)
        .set_buckets_for_metric(Matcher::Prefix("leasehold".into()), &Reporter::buckets())?
        .install_recorder()?;
    let mut reporter = Reporter::new("jobs");
    reporter.report_queue(&QueueMetrics::default());
    let world = World::new();
    let leases = &world.leases;
    // `increase` misses the first incident unless its series exist before it.
    for incidents in 0..3 {
        // On each scrape:
        reporter.report(&leases.stats());
        let text = exporter.render();

        assert_has_series_of(MANUAL, &text);
        assert_has_series_of(QUEUE_MANUAL, &text);
        let exported = values(&text);
        assert_eq!(exported, values(&own_text(Format::Prometheus, leases.stats())));
        assert_eq!(exported[r#"leasehold_overruns_total{leases="jobs"}"#], f64::from(incidents));
        have_an_incident(&world);
    }
    Ok(())
}
