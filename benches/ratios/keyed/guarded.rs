//! A request that is guarded against hangs, as a service writes it. Each task replays its own part of the traces, and
//! yields once while it holds a key.

use lockable::LockPool;

use super::chart::Bar;
use super::replay::Trace;
use super::tasks::{self, Guard, Mutexes, Ours, TASKS, Work};
use super::waits::{Backlog, Runner, compare};
use crate::measure::Pace;
use crate::report::Report;

/// The name in the cell, the label, the guard, and whether the ends of leases have a reader.
const FORMS: [(&str, &str, Guard, bool); 4] = [
    ("run", "Timeout and run", Guard::Run, false),
    ("renew_for", "Timeout and renew_for", Guard::RenewFor, false),
    ("ends", "Timeout and an unread Ends", Guard::Timeout, true),
    ("plain", "Timeout and the term alone", Guard::Timeout, false),
];

pub(crate) fn guarded(report: &Report, pace: Pace, traces: &[Trace]) -> Vec<Bar> {
    let mut bars = Vec::new();
    for threads in [1, 2] {
        let cells = FORMS.map(|(form, ..)| format!("guarded_{form}_t{threads}/best"));
        if !cells.iter().any(|cell| report.wants(cell)) {
            continue;
        }
        let (runtime, keys) = (&tasks::runtime(threads), Trace::sample(traces, pace.guarded));
        let backlog = &|| Backlog::new(&keys, keys.len() / TASKS);
        let runs = FORMS.map(|(_, _, guard, reads_ends)| {
            move || tasks::run(runtime, backlog(), Ours::new(reads_ends), (guard, Work::Yield))
        });
        let ours: Vec<Runner<'_>> =
            FORMS.iter().zip(&runs).map(|(it, run)| (it.0, run as _)).collect();
        let both_timeouts = (Guard::Run, Work::Yield);
        let peers: [Runner<'_>; 2] = [
            ("dashmap", &|| tasks::run(runtime, backlog(), Mutexes::new(true), both_timeouts)),
            ("lockable", &|| tasks::run(runtime, backlog(), LockPool::new(), both_timeouts)),
        ];
        let results = compare(&format!("guarded_t{threads}"), &ours, &peers, pace);
        for ((bar, cell), (_, label, ..)) in results.into_iter().zip(&cells).zip(FORMS) {
            bar.report(report, cell);
            let plural = if threads == 1 { "" } else { "s" };
            bars.push(Bar { label: format!("{label}, {threads} thread{plural}"), ..bar });
        }
    }
    bars
}
