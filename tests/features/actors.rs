//! The metrics of `leasehold-actors`, as its own text and through `metrics-exporter-prometheus`.

use std::time::Duration;

use leasehold_actors::{Actor, Actors, Context, Fatal, Format, Handler, Leases, to_text};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::sleep;

use crate::prometheus::values;

const NAME: &str = "a\"b\n";
const UNLOADABLE: u64 = 0;

/// The metrics after [`busy_set`]. Each has another value.
const EXPECTED: &str = r#"
leasehold_actors_running{actors="a\"b\n"} 1
leasehold_actors_starts_total{actors="a\"b\n"} 8
leasehold_actors_failures_total{actors="a\"b\n"} 4
leasehold_actors_evictions_total{actors="a\"b\n"} 3
leasehold_actors_rejections_total{actors="a\"b\n"} 5
leasehold_actors_lost_messages_total{actors="a\"b\n"} 6
leasehold_actors_lost_timers_total{actors="a\"b\n"} 0"#;

struct Echo;

impl Actor for Echo {
    type Key = u64;
    type Shared = ();

    async fn start(cx: &Context<Self>) -> Result<Self, Fatal> {
        if *cx.key() == UNLOADABLE { Err("no such row".into()) } else { Ok(Self) }
    }
}

impl Handler<()> for Echo {
    type Reply = ();

    async fn handle(&mut self, _: &Context<Self>, (): ()) -> Result<(), Fatal> {
        Ok(())
    }
}

async fn busy_set() -> Actors<Echo> {
    let builder = Actors::builder(NAME, Duration::from_secs(5)).leases(Leases::on_tokio());
    let builder = builder.idle_timeout(Duration::from_millis(10)).max_actors(1).mailbox_capacity(3);
    let actors = builder.on_failure(|_| ()).build(());
    // In each round, a start and its retry fail, and the three messages that fit the mailbox are dropped.
    for messages in [4, 7] {
        for _ in 0..messages {
            _ = actors.send(&UNLOADABLE, ());
        }
        sleep(Duration::from_secs(1)).await;
    }
    for key in 1..=4 {
        actors.call(&key, ()).await.unwrap();
    }
    actors
}

#[tokio::test(start_paused = true)]
async fn the_text_has_each_metric_of_a_set() {
    let stats = busy_set().await.stats();
    let prometheus = stats.to_text(Format::Prometheus, NAME);
    assert_eq!(values(&prometheus), values(EXPECTED));
    assert!(prometheus.contains("# TYPE leasehold_actors_starts_total counter\n"));
    assert!(prometheus.contains("# TYPE leasehold_actors_running gauge\n"));
    assert!(!prometheus.contains("# EOF"));

    let open_metrics = stats.to_text(Format::OpenMetrics, NAME);
    assert_eq!(values(&open_metrics), values(EXPECTED));
    assert!(open_metrics.contains("# TYPE leasehold_actors_starts counter\n"));
    assert!(open_metrics.ends_with("\n# EOF\n"));
}

#[tokio::test(start_paused = true)]
async fn the_text_of_several_sets_describes_each_metric_once() {
    let stats = busy_set().await.stats();
    let text = to_text(Format::Prometheus, [("a", stats), ("b", stats)]);
    assert_eq!(text.matches("# TYPE ").count(), 7);
    assert_eq!(values(&text).len(), 14);
}

#[tokio::test(start_paused = true)]
async fn the_recorder_gets_each_increment_once_also_from_a_new_set() {
    let recorder = PrometheusBuilder::new().with_recommended_naming(true).build_recorder();
    let scrape = |actors: &Actors<Echo>| {
        metrics::with_local_recorder(&recorder, || actors.report_metrics());
        values(&recorder.handle().render())
    };
    let first = busy_set().await;
    assert_eq!(scrape(&first), values(EXPECTED));
    assert_eq!(scrape(&first), values(EXPECTED));

    let after_restart = scrape(&busy_set().await);
    for (series, value) in values(EXPECTED) {
        let factor = if series.contains("_total") { 2.0 } else { 1.0 };
        assert_eq!(after_restart[&series], factor * value, "{series}");
    }
}
