//! The figures that the recorder of the `metrics` crate receives.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::metrics::{QueueMetrics, Reporter, Stats};
use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};

use crate::support::{TERM, World};

#[derive(Default)]
struct Durations(Mutex<Vec<f64>>);

impl HistogramFn for Durations {
    fn record(&self, value: f64) {
        self.0.lock().unwrap().push(value);
    }
}

/// Keeps the last value of each figure, by its name and labels.
#[derive(Default)]
struct Kept {
    numbers: Mutex<BTreeMap<String, Arc<AtomicU64>>>,
    durations: Mutex<BTreeMap<String, Arc<Durations>>>,
    described: Mutex<BTreeMap<String, String>>,
}

fn name(key: &Key) -> String {
    let labels = key.labels().map(|label| format!(" {}={}", label.key(), label.value()));
    format!("{}{}", key.name(), labels.collect::<String>())
}

impl Kept {
    fn number(&self, key: &Key) -> Arc<AtomicU64> {
        self.numbers.lock().unwrap().entry(name(key)).or_default().clone()
    }

    fn value(&self, name: &str) -> u64 {
        self.numbers.lock().unwrap()[name].load(Ordering::Relaxed)
    }

    fn describe(&self, name: &KeyName, unit: Option<Unit>, description: &str) {
        let text = format!("{description} {unit:?}");
        self.described.lock().unwrap().insert(name.as_str().to_owned(), text);
    }
}

impl Recorder for Kept {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, unit, &text);
    }
    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, unit, &text);
    }
    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, unit, &text);
    }
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.number(key))
    }
    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.number(key))
    }
    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.durations.lock().unwrap().entry(name(key)).or_default().clone())
    }
}

#[test]
fn a_report_sets_every_figure_and_adds_new_durations_once() {
    let (world, kept) = (World::new(), Kept::default());
    let mut reporter = Reporter::new("jobs");
    let mut lease = world.acquire("ann", 1);
    for round in 1..=3 {
        world.pass(TERM / 2);
        lease.renew().unwrap();
        metrics::with_local_recorder(&kept, || {
            reporter.report(&world.leases.stats());
            reporter.report(&world.leases.stats());
        });
        assert_eq!(kept.value("leasehold.renewals leases=jobs"), round);
        let durations = kept.durations.lock().unwrap();
        let remaining = &durations["leasehold.renewal.remaining leases=jobs"].0;
        // 15 s are left, which is in the bucket up to 20 s.
        assert_eq!(*remaining.lock().unwrap(), vec![20.0; round as usize]);
    }
    assert_eq!(kept.value("leasehold.ends leases=jobs cause=expired"), 0);
    assert_eq!(f64::from_bits(kept.value("leasehold.held leases=jobs")), 1.0);
    let longest = f64::from_bits(kept.value("leasehold.held.longest leases=jobs"));
    assert_eq!(Duration::from_secs_f64(longest), TERM / 2 * 3);
    let described = kept.described.lock().unwrap();
    assert_eq!(described["leasehold.grants"], "Leases that were granted. Some(Count)");
    assert!(described["leasehold.held.longest"].ends_with("Some(Seconds)"));
}

#[test]
fn a_queue_is_reported_with_its_name_and_states() {
    let (kept, mut queue) = (Kept::default(), QueueMetrics::default());
    (queue.delayed, queue.retries) = (2, 3);
    metrics::with_local_recorder(&kept, || Reporter::new("mails").report_queue(&queue));
    assert_eq!(f64::from_bits(kept.value("leasehold.queue.jobs queue=mails state=delayed")), 2.0);
    assert_eq!(kept.value("leasehold.queue.retries queue=mails"), 3);
}

#[test]
fn the_counters_keep_rising_when_their_source_is_replaced() {
    let kept = Kept::default();
    let mut reporter = Reporter::new("jobs");
    let mut stats = Stats::default();
    let mut queue = QueueMetrics::default();
    for (count, total) in [(5, 5), (0, 5), (1, 6), (2, 7), (2, 7), (1, 8)] {
        stats.overruns = count;
        stats.expirations = count;
        queue.retries = count;
        metrics::with_local_recorder(&kept, || {
            reporter.report(&stats);
            reporter.report_queue(&queue);
        });
        assert_eq!(kept.value("leasehold.overruns leases=jobs"), total);
        assert_eq!(kept.value("leasehold.ends leases=jobs cause=expired"), total);
        assert_eq!(kept.value("leasehold.queue.retries queue=jobs"), total);
    }
}

#[test]
fn a_counter_that_does_not_fall_restarts_with_the_others() {
    let kept = Kept::default();
    let mut reporter = Reporter::new("jobs");
    let mut stats = Stats::default();
    stats.overruns = 1;
    for (grants, overruns) in [(100, 1), (101, 1), (4, 2), (5, 2)] {
        stats.grants = grants;
        metrics::with_local_recorder(&kept, || reporter.report(&stats));
        assert_eq!(kept.value("leasehold.overruns leases=jobs"), overruns);
    }
}

#[test]
fn a_histogram_gets_the_first_samples_of_a_new_source() {
    let kept = Kept::default();
    let mut reporter = Reporter::new("jobs");
    for renewals in [3, 2] {
        let world = World::new();
        let mut lease = world.acquire("ann", 1);
        for _ in 0..renewals {
            world.pass(TERM / 2);
            lease.renew().unwrap();
        }
        metrics::with_local_recorder(&kept, || reporter.report(&world.leases.stats()));
    }
    let durations = kept.durations.lock().unwrap();
    assert_eq!(durations["leasehold.renewal.remaining leases=jobs"].0.lock().unwrap().len(), 5);
}
