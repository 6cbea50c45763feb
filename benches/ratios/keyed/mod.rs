//! `Leases` as a keyed lock: throughput, tail latency and memory, beside other keyed locks.

pub(crate) mod chart;
mod cold;
mod footprint;
mod locks;
pub(crate) mod replay;
mod tasks;
mod workload;

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use leasehold::table::LeaseTable;

use self::chart::Row;
use self::locks::{Lock, Subject, TERM};
use self::replay::Trace;
use self::workload::{BenchKey, Mix};
use crate::leases::{Keys, Leases, holder};
use crate::measure::{Figure, Pace, Side, compare, quantile, rounds};
use crate::report::Report;

/// More threads than the two cores that the published results use, so that threads are preempted while they hold keys.
const OVERSUBSCRIBED: usize = 8;

/// Runs the selected benchmarks, and returns the rows of the chart.
pub(crate) fn keyed(report: &mut Report, pace: Pace, traces: &[Trace]) -> Vec<Row> {
    // There are over a hundred sides.
    let pace = Pace { side: pace.side / 10, repetitions: pace.repetitions / 3, ..pace };
    let mut rows = replay::traces(report, pace, traces);
    rows.extend(cold::cold(report, pace));
    for mix in Mix::ALL {
        for threads in [1, 2] {
            rows.extend(throughput::<u64>(report, pace, mix, threads));
            rows.extend(throughput::<String>(report, pace, mix, threads));
        }
    }
    rows.extend(replay::long_held(report, pace));
    rows.extend(oversubscribed(report, pace));
    rows.extend(contended(report, pace));
    million(report, pace);
    footprint::footprint(report, pace);
    rows
}

fn cell_name(workload: &str, lock: Lock) -> String {
    format!("{workload}_{}/best", lock.name())
}

fn is_selected(report: &Report, workload: &str) -> bool {
    Lock::OURS.iter().any(|&lock| report.wants(&cell_name(workload, lock)))
}

/// Compares each way to use `Leases` with the fastest peer. `nanos` has the rounds of each lock, `Lock::OURS` first.
fn against_best(
    report: &mut Report,
    workload: &str,
    label: String,
    locks: &[Lock],
    nanos: &[Vec<f64>],
) -> Row {
    let medians: Vec<_> = nanos.iter().map(|rounds| quantile(&mut rounds.clone(), 0.5)).collect();
    let all: Vec<_> =
        locks.iter().zip(&medians).map(|(lock, ns)| format!("{} {ns:.0}", lock.name())).collect();
    println!("# {workload}, ns: {}", all.join(", "));
    let peers = (0..locks.len()).filter(|&side| Lock::PEERS.contains(&locks[side]));
    let best = peers.min_by(|&a, &b| medians[a].total_cmp(&medians[b])).expect("there are peers");
    let ratios = std::array::from_fn(|side| {
        let figure = Figure::of(&nanos[side], &nanos[best]);
        report.times(&cell_name(workload, locks[side]), figure);
        Some(figure.ratio)
    });
    Row { label, ratios, peer: locks[best].name(), peer_nanos: medians[best] }
}

fn throughput<K: BenchKey>(
    report: &mut Report,
    pace: Pace,
    mix: Mix,
    threads: usize,
) -> Option<Row> {
    let workload = mix.name::<K>(threads);
    if !is_selected(report, &workload) {
        return None;
    }
    let locks = [&Lock::OURS[..], &Lock::PEERS, &[Lock::LeakyDashmap, Lock::Table]].concat();
    let side = |lock: &Lock| {
        let subject = lock.build::<K>(threads);
        Side::new(lock.name(), move |round| mix.time(&*subject, threads, round.operations))
    };
    let nanos = rounds(&mut locks.iter().map(side).collect::<Vec<_>>(), pace);
    let keys = match mix {
        Mix::Hot => "Recurring",
        Mix::Once => "One-off",
        Mix::Zipf => "Zipf",
    };
    let plural = if threads == 1 { "" } else { "s" };
    let label = format!("{keys} {} keys, {threads} thread{plural}", K::NAME);
    Some(against_best(report, &workload, label, &locks, &nanos))
}

fn oversubscribed(report: &mut Report, pace: Pace) -> Vec<Row> {
    let statistics = ["mean", "p99", "p99.9"];
    let name = Mix::Zipf.name::<u64>(OVERSUBSCRIBED);
    let workloads = statistics.map(|statistic| format!("{name}_{}", statistic.replace('.', "")));
    if !workloads.iter().any(|workload| is_selected(report, workload)) {
        return Vec::new();
    }
    let locks = [&Lock::OURS[..], &Lock::PEERS, &[Lock::LeakyDashmap]].concat();
    let subjects: Vec<_> = locks.iter().map(|lock| lock.build(OVERSUBSCRIBED)).collect();
    let mut nanos = statistics.map(|_| vec![Vec::new(); locks.len()]);
    for _ in 0..pace.repetitions {
        for (side, subject) in subjects.iter().enumerate() {
            let mut all = latencies(&**subject);
            nanos[0][side].push(all.iter().sum::<f64>() / all.len() as f64);
            nanos[1][side].push(quantile(&mut all, 0.99));
            nanos[2][side].push(quantile(&mut all, 0.999));
        }
    }
    let row = |index: usize| {
        let label = format!("Zipf u64 keys, {OVERSUBSCRIBED} threads, {}", statistics[index]);
        against_best(report, &workloads[index], label, &locks, &nanos[index])
    };
    (0..statistics.len()).map(row).collect()
}

/// Returns the nanoseconds that each operation took in a closed loop, including one clock read.
fn latencies(lock: &dyn Subject<u64>) -> Vec<f64> {
    let barrier = Barrier::new(OVERSUBSCRIBED);
    let run = &|thread| {
        let keys = Mix::Zipf.keys(thread, OVERSUBSCRIBED, 150_000);
        let mut nanos = vec![f64::MAX; keys.len()];
        // The buffer stays mapped, so that page faults are not timed.
        nanos.clear();
        barrier.wait();
        let mut last = Instant::now();
        let end = last + Duration::from_millis(100);
        for key in &keys {
            lock.cycle(thread, key);
            let now = Instant::now();
            nanos.push((now - last).as_nanos() as f64);
            last = now;
            if now > end {
                break;
            }
        }
        nanos
    };
    thread::scope(|scope| {
        let threads: Vec<_> =
            (0..OVERSUBSCRIBED).map(|thread| scope.spawn(move || run(thread))).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect()
    })
}

fn contended(report: &mut Report, pace: Pace) -> Option<Row> {
    let name = "keyed_tasks256_keys64/dashmap_tokio";
    if !report.wants(name) {
        return None;
    }
    let runtime = tasks::runtime();
    let each = |run: Duration| run.as_nanos() as f64 / f64::from(tasks::OPERATIONS);
    let round = |_| (each(tasks::with_leases(&runtime)), each(tasks::with_mutexes(&runtime)));
    let (ours, theirs): (Vec<_>, Vec<_>) = (0..3 * pace.repetitions).map(round).unzip();
    let figure = Figure::of(&ours, &theirs);
    report.times(name, figure);
    let (label, ratios) =
        ("256 tasks contending for 64 keys".into(), [None, Some(figure.ratio), None]);
    Some(Row { label, ratios, peer: "tokio Mutex", peer_nanos: figure.reference })
}

/// Compares the default admission policy with a table that retains every key, on a million recurring keys.
fn million(report: &mut Report, pace: Pace) {
    const KEYS: usize = 1_000_000;
    let name = "keyed_million/retained";
    if !report.wants(name) {
        return;
    }
    let side = |name, table: LeaseTable<u64>| {
        (0..3).for_each(|_| table.fill(KEYS));
        let mut keys = Keys::new(0..KEYS, 0, 0);
        Side::repeat(name, move || assert!(table.grant_and_release(keys.draw(), holder(0))))
    };
    let retaining = LeaseTable::builder().retention(TERM).build().expect("a valid retention");
    let sides = vec![side("default", LeaseTable::new()), side("retained", retaining)];
    report.times(name, compare(sides, pace)[0].1);
}
