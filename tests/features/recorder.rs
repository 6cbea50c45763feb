//! The figures that the recorder of the `metrics` crate receives.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::metrics::{QueueMetrics, Reporter, Stats};
use leasehold::table::LeaseTable;
use leasehold::testing::store::Store;
use leasehold::{Leases, Pool, Sessions};
use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};

use crate::support::erased::mix;
use crate::support::schedules::for_each_seed;
use crate::support::{TERM, Task, World};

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

    fn samples(&self, name: &str) -> Vec<f64> {
        self.durations.lock().unwrap()[name].0.lock().unwrap().clone()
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
        let remaining = remaining.lock().unwrap();
        assert_eq!(remaining.len(), round as usize);
        assert!(remaining.iter().all(|left| (left - 15.0).abs() < 1e-6), "{remaining:?}");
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
fn the_counters_keep_rising_when_those_of_an_unknown_source_fall() {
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

/// Reports snapshots of three sources out of order. `advance` raises the counter `name` of a source by one.
#[track_caller]
fn assert_counted_once<T, S>(
    name: &str,
    new: impl Fn() -> T,
    advance: impl Fn(&T, u64) -> S,
    report: impl Fn(&mut Reporter, &S),
) {
    let kept = Kept::default();
    let mut reporter = Reporter::new("jobs");
    for round in 1..=2 {
        // The second round replaces the sources.
        let sources = [new(), new(), new()];
        let snapshots = sources.each_ref().map(|it| [0, 1, 2, 3].map(|step| advance(it, step)));
        for step in [1, 0, 3, 2, 3] {
            for of_source in &snapshots {
                metrics::with_local_recorder(&kept, || report(&mut reporter, &of_source[step]));
            }
        }
        assert_eq!(kept.value(name), round * 3 * 4);
    }
}

#[test]
fn overlapping_scrapes_of_several_sources_count_each_grant_once() {
    let name = "leasehold.grants leases=jobs";
    let grant = |leases: &Leases<u64>, key| {
        drop(leases.holder("ann", TERM).acquire(key).wait().unwrap());
        leases.stats()
    };
    assert_counted_once(name, Leases::default, grant, Reporter::report);

    let store = Store::new();
    let connect = || Leases::on(store.connect(Timing::new(TERM).unwrap()));
    assert_counted_once(name, connect, grant, Reporter::report);

    let insert = |sessions: &Sessions<u64, u64>, key| {
        sessions.try_insert(key, key, TERM).unwrap();
        sessions.stats()
    };
    assert_counted_once(name, || Sessions::builder().build(), insert, Reporter::report);
}

/// They share all other counters.
#[test]
fn the_overruns_of_several_leases_on_one_table_add_up() {
    let clock = ManualClock::new();
    let table = LeaseTable::builder().clock(clock.clone()).build().unwrap();
    let overrun = |leases: &Leases<u64>, key| {
        let lease = leases.holder("ann", TERM).acquire(key).wait().unwrap();
        clock.advance(2 * TERM);
        drop(lease);
        leases.stats()
    };
    let on_table = || Leases::from(table.clone());
    assert_counted_once("leasehold.overruns leases=jobs", on_table, overrun, Reporter::report);
}

#[test]
fn thousands_of_sources_are_each_counted_once() {
    let overrun = |_| {
        let mut stats = Leases::<u64>::default().stats();
        (stats.grants, stats.overruns) = (1, 1);
        stats
    };
    let snapshots = Vec::from_iter((0..2_100).map(overrun));
    let kept = Kept::default();
    let mut reporter = Reporter::new("jobs");
    for stats in snapshots.iter().cycle().take(3 * snapshots.len()) {
        metrics::with_local_recorder(&kept, || reporter.report(stats));
    }
    assert_eq!(kept.value("leasehold.grants leases=jobs"), 2_100);
    assert_eq!(kept.value("leasehold.overruns leases=jobs"), 2_100);
}

#[test]
fn overlapping_scrapes_of_several_queues_and_pools_count_each_job_once() {
    let finish = |jobs: &Claims<u64, u64>, key| {
        jobs.push(key, key).unwrap();
        jobs.worker("ann", TERM).next().wait().unwrap().finish().unwrap();
        jobs.metrics()
    };
    let name = "leasehold.queue.finished queue=jobs";
    assert_counted_once(name, Claims::default, finish, Reporter::report_queue);

    let run = |pool: &Pool, _| {
        pool.run(|_| ()).wait().unwrap();
        pool.metrics()
    };
    let name = "leasehold.pool.finished pool=jobs";
    assert_counted_once(name, || Pool::new(1, TERM).unwrap(), run, Reporter::report_pool);
}

#[test]
fn a_lasting_source_is_remembered_among_thousands_of_brief_ones() {
    let kept = Kept::default();
    let mut reporter = Reporter::new("jobs");
    let finished = || {
        let mut queue = QueueMetrics::with_new_source();
        queue.finished = 1;
        queue
    };
    let lasting = finished();
    for _ in 0..4 {
        metrics::with_local_recorder(&kept, || {
            reporter.report_queue(&lasting);
            (0..3_000).for_each(|_| reporter.report_queue(&finished()));
        });
    }
    assert_eq!(kept.value("leasehold.queue.finished queue=jobs"), 12_001);
}

/// Lets a request wait for `time`.
fn wait(world: &World, time: Duration) {
    let mut lease = world.acquire("ann", 1);
    lease.renew_for(time + TERM).unwrap();
    let mut waiting = Task::waiting(world.leases.holder("bob", TERM).acquire(1));
    world.jump(time);
    drop(lease);
    drop(waiting.run().unwrap().unwrap());
}

const WAITS: &str = "leasehold.wait.duration leases=jobs";

#[test]
fn a_single_wait_is_reported_with_its_own_duration() {
    for millis in [1, 220, 500, 5_000_000, 7_000_000, 90_000_000] {
        let world = World::new();
        let kept = Kept::default();
        wait(&world, Duration::from_millis(millis));
        metrics::with_local_recorder(&kept, || Reporter::new("jobs").report(&world.leases.stats()));
        let [sample] = kept.samples(WAITS)[..] else { panic!("there was one wait") };
        assert!((sample - millis as f64 / 1e3).abs() < 1e-6, "{sample} s for {millis} ms");
    }
}

#[test]
fn the_samples_have_the_buckets_and_the_sum_of_their_sources_in_any_order() {
    for_each_seed(|seed| {
        let mut draws = (seed << 16..).map(mix);
        let mut below = |end: u64| draws.next().unwrap() % end;
        let worlds = [World::new(), World::new()];
        let mut snapshots = Vec::new();
        for _ in 0..20 {
            let world = &worlds[below(2) as usize];
            // Many are on a bound.
            wait(world, Duration::from_micros((1 + below(9)) * 10_u64.pow(1 + below(9) as u32)));
            snapshots.push(world.leases.stats());
        }
        snapshots.sort_by_cached_key(|_| below(1_000));
        let kept = Kept::default();
        let mut reporter = Reporter::new("jobs");
        metrics::with_local_recorder(&kept, || snapshots.iter().for_each(|it| reporter.report(it)));

        let samples = kept.samples(WAITS);
        let [one, two] = worlds.map(|world| world.leases.stats().wait_duration);
        assert_eq!(samples.len(), 20);
        assert!((samples.iter().sum::<f64>() - (one.sum() + two.sum()).as_secs_f64()).abs() < 1e-6);
        for ((bound, first), (_, second)) in one.buckets().zip(two.buckets()) {
            let count = samples.iter().filter(|sample| **sample <= bound.as_secs_f64()).count();
            assert_eq!(count as u64, first + second, "up to {bound:?}");
        }
    });
}

/// A snapshot is not atomic, so a sample's time can arrive before or after its count.
#[test]
fn a_sum_that_is_out_of_step_with_its_counts_is_made_up_for() {
    for early_millis in [0, 700] {
        let kept = Kept::default();
        let mut reporter = Reporter::new("jobs");
        for (count, millis) in [(1, early_millis), (2, 700)] {
            let mut stats = serde_json::to_value(Stats::default()).unwrap();
            // The bucket from 0.2 to 0.5 s.
            stats["wait_duration"]["counts"][8] = count.into();
            stats["wait_duration"]["sum"]["nanos"] = (millis * 1_000_000).into();
            let stats = serde_json::from_value(stats).unwrap();
            metrics::with_local_recorder(&kept, || reporter.report(&stats));
        }
        let samples = kept.samples(WAITS);
        assert!(samples.iter().all(|sample| 0.2 < *sample && *sample <= 0.5), "{samples:?}");
        assert!((samples.iter().sum::<f64>() - 0.7).abs() < 1e-9, "{samples:?}");
    }
}
