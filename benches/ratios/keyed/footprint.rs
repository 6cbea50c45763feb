//! The heap memory of `Leases` and of a `LeasedMap`.

use bench_support::locks::TERM;
use leasehold::{LeasedMap, Leases};

use crate::measure::Pace;
use crate::memory::HEAP;
use crate::report::Report;

const REPLACEMENTS: u64 = 1_000_000;

pub(crate) fn footprint(report: &Report, pace: Pace) {
    let cell = |name: &str, unit, measure: &dyn Fn() -> f64| {
        if report.wants(name) {
            report.amount(name, unit, measure());
        }
    };
    cell("keyed_heap_after_one_offs", "kib", &|| bytes_after(pace.one_off_keys) / 1024.0);
    for (suffix, count) in
        [("_3000", 3_000), ("_30000", 30_000), ("_200000", 200_000), ("", 1_000_000)]
    {
        let name = |state| format!("keyed_heap_per_{state}_lease{suffix}");
        cell(&name("held"), "bytes", &|| bytes_per_lease(count, 0));
        cell(&name("replaced"), "bytes", &|| bytes_per_lease(count, REPLACEMENTS));
    }
    cell("map_heap_new", "kib", &|| bytes_of_emptied_map(0) / 1024.0);
    cell("map_heap_emptied", "kib", &|| bytes_of_emptied_map(10_000) / 1024.0);
}

/// Returns the growth of the heap over `keys` one-off keys, held one at a time.
fn bytes_after(keys: u64) -> f64 {
    let holder = Leases::<u64>::default().holder("ann", TERM);
    let run = || (0..keys).for_each(|key| drop(holder.acquire(key).wait().expect("it is free")));
    HEAP.taken_by(run).1 as f64
}

/// Includes the whole instance and the `Lease` values. A replacement releases a random lease for one on a new key.
fn bytes_per_lease(count: u64, replacements: u64) -> f64 {
    let (_held, taken) = HEAP.taken_by(|| {
        let holder = Leases::<u64>::default().holder("ann", TERM);
        let acquire = |key: u64| holder.acquire(key).wait().expect("it is free");
        let mut held = Vec::from_iter((0..count).map(acquire));
        let mut random = fastrand::Rng::with_seed(0);
        for key in count..count + replacements {
            held[random.usize(..count as usize)] = acquire(key);
        }
        // A sweep allocates the schedule, and the sweeper may be asleep.
        holder.leases().sweep();
        (holder, held)
    });
    taken as f64 / count as f64
}

/// Returns the memory of an empty map that once had so many entries, without that of its `Leases`.
fn bytes_of_emptied_map(entries: u64) -> f64 {
    let leases = Leases::<u64>::default();
    let holder = leases.holder("ann", TERM);
    let map = LeasedMap::<u64, u64>::new(&leases);
    for value in [Some(1), None] {
        for key in 0..entries {
            let lease = holder.acquire(key).wait().expect("it is free");
            map.update(&lease, |entry| *entry = value).expect("it is held");
        }
    }
    -HEAP.taken_by(|| drop(map)).1 as f64
}
