//! Many held leases on keys that are all new, against the faster of two maps.

use bench_support::held::Load;
use bench_support::stores::{Dashmap, Maps, Store};
use leasehold::Holder;
use leasehold::table::LeaseTable;

use crate::measure::{Figure, Pace, Side, quantile, rounds_of};
use crate::report::Report;

/// The numbers of held keys, over all threads.
pub(crate) const COUNTS: [usize; 8] = [10, 100, 1_000, 3_000, 10_000, 30_000, 100_000, 1_000_000];

pub(crate) fn held(report: &Report, pace: Pace) {
    for threads in [1, 2] {
        for count in COUNTS {
            point(report, pace, count, threads);
        }
    }
}

fn point(report: &Report, pace: Pace, count: usize, threads: usize) {
    let workload = format!("u64_{count}_t{threads}/best");
    let cells = [format!("held_{workload}"), format!("held_table_{workload}")];
    if !cells.iter().any(|cell| report.wants(cell)) {
        return;
    }
    let leases = Holder::open();
    let table = LeaseTable::open();
    let dashmap = Dashmap::open();
    let maps = Maps::open();
    let load = Load { count, threads, max_warm_up: pace.one_off_keys as usize / 10 };
    let mut sides =
        [side(load, &leases), side(load, &table), side(load, &dashmap), side(load, &maps)];

    // Rounds are long, as a side first has to bring its leases back into the caches.
    let nanos = rounds_of(&mut sides, pace.held, Pace { side: pace.side / 10, ..pace });
    let [dashmap, maps] = [2, 3].map(|side| quantile(&mut nanos[side].clone(), 0.5));
    let best = if dashmap < maps { &nanos[2] } else { &nanos[3] };
    let figures = [0, 1].map(|side| Figure::scaled(&nanos[side], best));
    for (cell, figure) in cells.iter().zip(figures) {
        report.times(cell, figure);
    }
}

/// Fills a store and warms it up.
fn side<S: Store<u64>>(load: Load, store: &S) -> Side<'_> {
    let time = load.start(store);
    Side::new("", move |round| time(round.operations))
}
