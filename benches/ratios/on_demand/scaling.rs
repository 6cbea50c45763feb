//! Whether a call or an eviction takes longer in a large set than in a small one, on one thread.

use std::time::Instant;

use bench_support::leases::key;

use super::{CALLERS, Counters, System, of_long_rounds, ours};
use crate::measure::{Figure, Pace, Round, Side, rounds_of};
use crate::report::Report;

const SMALL: usize = 1_000;
const LARGE: usize = 100_000;
/// The operations in a round.
const OPERATIONS: u64 = 6_400;

pub(crate) fn scaling(report: &Report, pace: Pace) {
    let compare = |cell, side: fn(usize) -> Side<'static>| {
        if report.wants(cell) {
            let nanos =
                rounds_of(&mut [side(LARGE), side(SMALL)], OPERATIONS, of_long_rounds(pace));
            report.times(cell, Figure::of(&nanos[0], &nanos[1]));
        }
    };
    compare("on_demand_call/small", calls);
    compare("on_demand_eviction/small", evictions);
}

/// Returns a side that calls the same few actors at any size, so that cache misses hide no growth of the work.
fn calls(count: usize) -> Side<'static> {
    let system = ours::system(1);
    system.start(count);
    system.into_side("", SMALL)
}

/// Returns a side whose set is full, and whose calls each have a new key. So each evicts an actor, and starts one.
fn evictions(count: usize) -> Side<'static> {
    let system = System::on_tokio(1, || ours::builder(ours::TERM).max_actors(count).build(()));
    system.start(count);
    let mut unused = count;
    Side::new("", move |Round { operations, .. }| {
        let indices = unused..unused + operations as usize;
        unused = indices.end;
        let task = |caller| {
            let counters = system.counters.clone();
            let own = indices.clone().skip(caller).step_by(CALLERS);
            async move {
                for index in own {
                    assert_eq!(counters.add(key(index), 1).await, 1, "the actor is new");
                }
            }
        };
        let tasks = Vec::from_iter((0..CALLERS).map(task));
        let start = Instant::now();
        system.executor.run(tasks);
        let took = start.elapsed();
        assert_eq!(
            system.counters.stats().evictions,
            (unused - count) as u64,
            "each call evicts one"
        );
        took
    })
}
