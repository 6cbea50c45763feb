//! The heap memory and allocations of `Leases`.

use std::time::Duration;

use leasehold::Leases;
use leasehold::table::LeaseTable;

use super::locks::TERM;
use crate::measure::Pace;
use crate::memory::HEAP;
use crate::report::Report;

const DAY: Duration = Duration::from_secs(86_400);

pub(super) fn footprint(report: &mut Report, pace: Pace) {
    let mut cell = |name, unit, measure: &dyn Fn() -> f64| {
        if report.wants(name) {
            report.amount(name, unit, measure());
        }
    };
    let keys = pace.one_off_keys;
    cell("keyed_heap_after_one_offs", "MiB", &|| bytes_after(keys, TERM) / f64::from(1 << 20));
    cell("keyed_heap_per_one_off_day", "bytes", &|| bytes_after(keys / 3, DAY) / (keys / 3) as f64);
    cell("keyed_heap_per_held_lease", "bytes", &bytes_per_held_lease);
    cell("keyed_allocs_u64", "allocs", &|| {
        let holder = Leases::<u64>::default().holder("ann", TERM);
        allocations(|| drop(holder.acquire(1).wait().expect("it is free")))
    });
    cell("keyed_allocs_str", "allocs", &|| {
        let holder = Leases::new().holder("ann", TERM);
        allocations(|| drop(holder.acquire("report").wait().expect("it is free")))
    });
}

/// Returns the growth of the heap over `keys` one-off keys, held one at a time.
fn bytes_after(keys: u64, term: Duration) -> f64 {
    let holder = Leases::<u64>::default().holder("ann", term);
    let run = || (0..keys).for_each(|key| drop(holder.acquire(key).wait().expect("it is free")));
    HEAP.taken_by(run).1.bytes as f64
}

/// Includes the table's slot, the sweeper's schedule and the `Lease` value itself.
fn bytes_per_held_lease() -> f64 {
    let table = LeaseTable::<u64>::new();
    let holder = Leases::with_private_table(&table).holder("ann", TERM);
    let acquire = |key: u64| holder.acquire(key).wait().expect("it is free");
    let (held, taken) = HEAP.taken_by(|| {
        let held: Vec<_> = (0..1_000_000).map(acquire).collect();
        // The sweeper thread may be asleep, or in the middle of a sweep.
        while table.sweep(1).is_err() {
            std::thread::yield_now();
        }
        held
    });
    taken.bytes as f64 / held.len() as f64
}

/// Returns the allocations per operation. The best of several batches leaves out the first use and the sweeper thread.
fn allocations(operation: impl Fn()) -> f64 {
    const BATCH: u32 = 1000;
    let batch = |_| HEAP.taken_by(|| (0..BATCH).for_each(|_| operation())).1.allocations;
    (0..10).map(batch).min().expect("there are batches") as f64 / f64::from(BATCH)
}
