//! Growth: how long a single grant takes while the table grows.

use std::mem;
use std::time::Instant;

use bench_support::leases::{Leases, TERM, holder, key};
use bench_support::peers::Dashmap;
use leasehold::table::LeaseTable;

use crate::measure::{Figure, Pace, order, quantile};
use crate::report::Report;

/// The number of keys that are granted, beginning with an empty table.
const KEYS: usize = 1_000_000;

/// Compares the slowest grant while a table grows. That of one repetition may have been interrupted by the machine; the
/// median over repetitions leaves that out.
pub(crate) fn growth(report: &Report, pace: Pace) {
    let name = "grow_max/dashmap";
    if !report.wants(name) {
        return;
    }
    let sides = [grow::<LeaseTable<u64>>, grow::<Dashmap<u64>>];
    let mut slowest = [Vec::new(), Vec::new()];
    for repetition in 0..pace.repetitions as u64 {
        for side in order(sides.len(), repetition) {
            slowest[side].push(quantile(&mut sides[side](), 1.0));
        }
    }
    report.times(name, Figure::of(&slowest[0], &slowest[1]));
}

/// Grants each key once without releasing it, and returns how long each grant took. The time includes two clock reads,
/// on both sides.
fn grow<L: Leases<u64>>() -> Vec<f64> {
    let leases = L::empty();
    // The list is written once before, so that its memory is there when it is filled.
    let mut nanos = vec![f64::MAX; KEYS];
    for (index, nanos) in nanos.iter_mut().enumerate() {
        let key = key(index);
        let start = Instant::now();
        let held = leases.acquire(&key, holder(0), TERM);
        *nanos = start.elapsed().as_nanos() as f64;
        assert!(held.is_ok(), "{}: refused the free key {index}", L::NAME);
        mem::forget(held);
    }
    nanos
}
