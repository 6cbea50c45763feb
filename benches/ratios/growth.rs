//! Growth: how long a single call takes while a million entries arrive.

use std::mem;
use std::time::{Duration, Instant};

use bench_support::leases::{Leases, TERM, holder, key};
use bench_support::peers::Dashmap;
use leasehold::registry::Registry;
use leasehold::table::LeaseTable;
use leasehold::{Flights, LeasedMap};

use crate::measure::{Figure, Pace, order};
use crate::report::Report;

/// The number of keys that are added, beginning with none.
const KEYS: usize = 1_000_000;

/// Fills a new instance, and returns the nanoseconds of its slowest call.
type Side = fn() -> f64;

/// Compares the slowest call while an instance grows. That of one repetition may have been interrupted by the machine; the
/// median over repetitions leaves that out. All but the first find a heap that was used before, as in a service.
pub(crate) fn growth(report: &Report, pace: Pace) {
    let cells: [(&str, Side); 4] = [
        ("grow_max/dashmap", grow::<LeaseTable<u64>>),
        ("grow_map_max/dashmap", grow_map),
        ("grow_registry_max/dashmap", grow_registry),
        ("grow_flights_max/dashmap", grow_flights),
    ];
    for (name, ours) in cells {
        if !report.wants(name) {
            continue;
        }
        let sides = [ours, grow::<Dashmap<u64>>];
        let mut slowest = [Vec::new(), Vec::new()];
        // A repetition takes seconds, so there are half as many, and an odd number for the median.
        for repetition in 0..(pace.repetitions as u64 / 2) | 1 {
            for side in order(sides.len(), repetition) {
                slowest[side].push(sides[side]());
            }
        }
        report.times(name, Figure::of(&slowest[0], &slowest[1]));
    }
}

/// Adds each key once, keeps the results until the end, and returns the longest time. That includes two clock reads.
fn slowest<R>(mut add: impl FnMut(u64) -> R) -> f64 {
    let mut kept = Vec::with_capacity(KEYS);
    let mut longest = Duration::ZERO;
    for index in 0..KEYS {
        let key = key(index);
        let start = Instant::now();
        let added = add(key);
        longest = longest.max(start.elapsed());
        kept.push(added);
    }
    longest.as_nanos() as f64
}

/// Grants keys without releasing them.
fn grow<L: Leases<u64>>() -> f64 {
    let leases = L::empty();
    slowest(|key| {
        let held = leases.acquire(&key, holder(0), TERM);
        assert!(held.is_ok(), "{}: refused the free key {key}", L::NAME);
        mem::forget(held);
    })
}

fn grow_map() -> f64 {
    let map = LeasedMap::<u64, u64>::default();
    let writer = map.leases().holder("writer", TERM);
    slowest(|key| {
        let lease = writer.acquire(key).wait().expect("the key is free");
        assert_eq!(map.insert(&lease, key), Ok(None));
    })
}

fn grow_registry() -> f64 {
    let registry = Registry::<u64, u64>::default();
    let provider = registry.provider("node", TERM);
    slowest(|key| provider.register(key, key).wait().expect("the key is free"))
}

fn grow_flights() -> f64 {
    let flights = Flights::<u64, u64>::with_term(TERM);
    slowest(|key| flights.join(key).expect("the key is free"))
}
