//! A grant and a release of a key that never returns, against locked maps that remove a released key. Both are aged.

use std::collections::VecDeque;
use std::time::Duration;

use bench_support::stores::{Maps, Store};
use bench_support::threads::together;
use crossbeam_utils::CachePadded;
use leasehold::table::LeaseTable;
use parking_lot::Mutex;

use crate::measure::{Pace, Side, compare};
use crate::report::Report;

/// The number of held keys in the second workload, over all threads.
const HELD: usize = 30_000;

pub(crate) fn one_off_keys(report: &Report, pace: Pace) {
    for threads in [1, 2] {
        let aging = pace.turnovers * (HELD / threads) as u64;
        let cell = |name: &str, ours: &dyn Fn(u64) -> Duration, maps: &dyn Fn(u64) -> Duration| {
            if report.wants(name) {
                let sides = vec![aged("ours", aging, ours), aged("maps", aging, maps)];
                report.times(name, compare(sides, pace)[0].1);
            }
        };
        cell(
            &format!("one_off_u64_t{threads}/maps"),
            &released_at_once(&LeaseTable::open(), threads),
            &released_at_once(&Maps::open(), threads),
        );
        cell(
            &format!("one_off_u64_{HELD}_t{threads}/maps"),
            &released_oldest_first(&LeaseTable::open(), threads),
            &released_oldest_first(&Maps::open(), threads),
        );
    }
}

/// Returns a side that has already done so many operations on each thread.
fn aged<'a>(name: &'static str, operations: u64, time: &'a dyn Fn(u64) -> Duration) -> Side<'a> {
    time(operations);
    Side::new(name, move |round| time(round.operations))
}

fn released_at_once(store: &impl Store<u64>, threads: usize) -> impl Fn(u64) -> Duration {
    move |operations| {
        together(threads, operations, |_| {
            let mut random = fastrand::Rng::new();
            move || store.release(store.grant(random.u64(..)))
        })
    }
}

fn released_oldest_first(store: &impl Store<u64>, threads: usize) -> impl Fn(u64) -> Duration {
    let fill = |_| VecDeque::from_iter((0..HELD / threads).map(|_| store.grant(fastrand::u64(..))));
    let held = Vec::from_iter((0..threads).map(fill).map(Mutex::new).map(CachePadded::new));
    move |operations| {
        together(threads, operations, |thread| {
            let mut held = held[thread].lock();
            let mut random = fastrand::Rng::new();
            move || {
                store.release(held.pop_front().expect("each thread holds keys"));
                held.push_back(store.grant(random.u64(..)));
            }
        })
    }
}
