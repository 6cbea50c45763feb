//! A grant and a release of a key that never returns, against locked maps that remove a released key.

use std::hint::black_box;

use bench_support::stores::{Maps, Store};
use bench_support::threads::together;
use leasehold::table::LeaseTable;

use crate::measure::{Pace, Side, compare};
use crate::report::Report;

pub(crate) fn one_off_keys(report: &Report, pace: Pace) {
    for threads in [1, 2] {
        let name = format!("one_off_u64_t{threads}/maps");
        if report.wants(&name) {
            let ours = side("ours", threads, LeaseTable::open());
            let maps = side("maps", threads, Maps::open());
            report.times(&name, compare(vec![ours, maps], pace)[0].1);
        }
    }
}

fn side<'a>(name: &'static str, threads: usize, store: impl Store<u64> + 'a) -> Side<'a> {
    Side::new(name, move |round| {
        let store = &store;
        together(threads, round.operations, |_| {
            let mut random = fastrand::Rng::new();
            move || store.release(black_box(store.grant(random.u64(..))))
        })
    })
}
