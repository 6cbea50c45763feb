//! `Leases` as a keyed lock: throughput, waits and memory, beside other keyed locks.

pub(crate) mod chart;
pub(crate) mod cold;
pub(crate) mod contended;
pub(crate) mod footprint;
pub(crate) mod guarded;
pub(crate) mod queued;
pub(crate) mod replay;
mod tasks;
mod waits;

use bench_support::locks::Lock;

use self::chart::{Bar, Case};
use self::replay::Trace;
use crate::measure::{Figure, Pace, quantile};
use crate::report::Report;

/// The results of one workload for each of [`Lock::OURS`].
type Row = [Bar; Lock::OURS.len()];

/// Measures a free key, a guarded request and contended keys.
pub(crate) fn headline(report: &Report, pace: Pace, traces: &[Trace]) -> [Case; 3] {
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
fn against_best(report: &Report, workload: &str, locks: &[Lock], nanos: &[Vec<f64>]) -> Row {
    let medians: Vec<_> = nanos.iter().map(|rounds| quantile(&mut rounds.clone(), 0.5)).collect();
    let all: Vec<_> =
        locks.iter().zip(&medians).map(|(lock, ns)| format!("{} {ns:.0}", lock.name())).collect();
    println!("# {workload}, ns: {}", all.join(", "));
    let peers = (0..locks.len()).filter(|&side| Lock::PEERS.contains(&locks[side]));
    let best = peers.min_by(|&a, &b| medians[a].total_cmp(&medians[b])).expect("there are peers");
    std::array::from_fn(|side| {
        // Scaled, so that the peer has the same time beside each of our locks.
        let figure = Figure::scaled(&nanos[side], &nanos[best]);
        let peer = locks[best].name();
        report.times(&cell_name(workload, locks[side]), figure);
        Bar { label: workload.into(), figure, peer, waits: None }
    })
}
