//! `Leases` as a keyed lock: throughput, waits and memory, beside other keyed locks.

pub(crate) mod chart;
mod cold;
mod contended;
mod footprint;
mod guarded;
mod inflight;
mod locks;
pub(crate) mod replay;
mod tasks;
mod waits;
pub(crate) mod workload;

use leasehold::table::LeaseTable;

use self::chart::{Bar, Case};
use self::locks::{Lock, TERM};
use self::replay::Trace;
use self::workload::{BenchKey, Mix};
use crate::leases::{Keys, Leases, holder};
use crate::measure::{Figure, Pace, Side, compare, quantile, rounds};
use crate::report::Report;

/// The results of one workload for each of [`Lock::OURS`].
type Row = [Bar; Lock::OURS.len()];

/// Runs the selected benchmarks.
pub(crate) fn keyed(report: &mut Report, pace: Pace, traces: &[Trace]) {
    // There are over a hundred sides.
    let pace = Pace { side: pace.side / 10, repetitions: pace.repetitions / 3, ..pace };
    for scenario in replay::SCENARIOS {
        replay::traces(report, pace, traces, scenario);
    }
    cold::cold(report, pace);
    for mix in [Mix::Hot, Mix::Once] {
        for threads in [1, 2] {
            throughput::<u64>(report, pace, mix, threads);
            throughput::<String>(report, pace, mix, threads);
        }
    }
    guarded::guarded(report, pace, traces);
    contended::contended(report, pace, traces);
    inflight::inflight(report, pace);
    million(report, pace);
    footprint::footprint(report, pace);
}

/// Measures a free key, a guarded request and contended keys.
pub(crate) fn headline(report: &mut Report, pace: Pace, traces: &[Trace]) -> [Case; 3] {
    let mut free = Vec::new();
    for (scenario, threads) in replay::SCENARIOS.into_iter().zip(["1 thread", "2 threads"]) {
        let [_, shared, each, ..] =
            replay::traces(report, pace, traces, scenario).expect("all is selected");
        free.push(Bar { label: format!("One holder, {threads}"), ..shared });
        free.push(Bar { label: format!("A holder per request, {threads}"), ..each });
    }
    [
        Case {
            title: "A free key",
            peers: "lockmap, lockable, key-mutex, keyed-lock and a DashMap of mutexes",
            bars: free,
        },
        Case {
            title: "A guarded request",
            peers: "lockable and a DashMap of tokio mutexes, each with two tokio timeouts",
            bars: guarded::guarded(report, pace, traces),
        },
        Case {
            title: "Contended keys",
            peers: "lockable, lockmap (threads only) and a DashMap of mutexes that never removes one",
            bars: contended::contended(report, pace, traces),
        },
    ]
}

fn cell_name(workload: &str, lock: Lock) -> String {
    format!("{workload}_{}/best", lock.name())
}

fn is_selected(report: &Report, workload: &str) -> bool {
    Lock::OURS.iter().any(|&lock| report.wants(&cell_name(workload, lock)))
}

/// Compares each way to use `Leases` with the fastest peer. `nanos` has the rounds of each lock, `Lock::OURS` first.
fn against_best(report: &mut Report, workload: &str, locks: &[Lock], nanos: &[Vec<f64>]) -> Row {
    let medians: Vec<_> = nanos.iter().map(|rounds| quantile(&mut rounds.clone(), 0.5)).collect();
    let all: Vec<_> =
        locks.iter().zip(&medians).map(|(lock, ns)| format!("{} {ns:.0}", lock.name())).collect();
    println!("# {workload}, ns: {}", all.join(", "));
    let peers = (0..locks.len()).filter(|&side| Lock::PEERS.contains(&locks[side]));
    let best = peers.min_by(|&a, &b| medians[a].total_cmp(&medians[b])).expect("there are peers");
    std::array::from_fn(|side| {
        let (figure, peer) = (Figure::of(&nanos[side], &nanos[best]), locks[best].name());
        report.times(&cell_name(workload, locks[side]), figure);
        Bar { label: workload.into(), figure, peer, waits: None }
    })
}

fn throughput<K: BenchKey>(report: &mut Report, pace: Pace, mix: Mix, threads: usize) {
    let workload = mix.name::<K>(threads);
    if !is_selected(report, &workload) {
        return;
    }
    let locks = [&Lock::OURS[..], &Lock::PEERS, &[Lock::LeakyDashmap, Lock::Table]].concat();
    let side = |lock: &Lock| {
        let subject = lock.build::<K>(threads);
        Side::new(lock.name(), move |round| mix.time(&*subject, threads, round.operations))
    };
    let nanos = rounds(&mut locks.iter().map(side).collect::<Vec<_>>(), pace);
    against_best(report, &workload, &locks, &nanos);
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
