//! Leases on job ids: every key is new, and many are held at a time.
//!
//! A request grants a new key, checks one lease and releases another. Both are chosen at random among those that its
//! thread holds.

use bench_support::stores::{Dashmap, Maps, Store};
use bench_support::threads::together;
use leasehold::Holder;
use leasehold::table::LeaseTable;
use parking_lot::Mutex;

use crate::measure::{Figure, Pace, Side, quantile, rounds_of};
use crate::report::Report;

/// The numbers of held keys, over all threads.
pub(crate) const COUNTS: [usize; 8] = [10, 100, 1_000, 3_000, 10_000, 30_000, 100_000, 1_000_000];
/// How often each lease is replaced before the timing starts, as far as the pace allows. A store that was only just
/// filled is faster than one in its steady state.
const REPLACEMENTS: usize = 32;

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
    let warm_up = (REPLACEMENTS * count.max(1_000)).min(pace.one_off_keys as usize / 10);
    let load = Load { count, threads, warm_up };
    let mut sides = [load.side(&leases), load.side(&table), load.side(&dashmap), load.side(&maps)];

    // Rounds are long, as a side first has to bring its leases back into the caches.
    let nanos = rounds_of(&mut sides, pace.held, Pace { side: pace.side / 10, ..pace });
    let [dashmap, maps] = [2, 3].map(|side| quantile(&mut nanos[side].clone(), 0.5));
    let best = if dashmap < maps { &nanos[2] } else { &nanos[3] };
    let figures = [0, 1].map(|side| Figure::of(&nanos[side], best));
    for (cell, figure) in cells.iter().zip(figures) {
        report.times(cell, figure);
    }
}

#[derive(Clone, Copy)]
struct Load {
    count: usize,
    threads: usize,
    /// The number of requests before the first round, over all threads.
    warm_up: usize,
}

impl Load {
    /// Fills a store and warms it up.
    fn side<S: Store<u64>>(self, store: &S) -> Side<'_> {
        let Self { count, threads, warm_up } = self;
        let worker = |thread| Mutex::new(Worker::new(store, count / threads, thread));
        let workers = Vec::from_iter((0..threads).map(worker));
        let run = move |requests| {
            together(threads, requests, |thread| {
                let mut worker = workers[thread].lock();
                move || worker.request()
            })
        };
        run((warm_up / threads) as u64);
        Side::new("", move |round| run(round.operations))
    }
}

/// The leases of one thread. Aligned, so that two threads write to no common cache line.
#[repr(align(128))]
struct Worker<'a, S: Store<u64>> {
    store: &'a S,
    held: Vec<S::Held<'a>>,
    random: fastrand::Rng,
}

impl<'a, S: Store<u64>> Worker<'a, S> {
    fn new(store: &'a S, count: usize, thread: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(thread as u64);
        let held = (0..count).map(|_| store.grant(random.u64(..))).collect();
        Self { store, held, random }
    }

    #[inline]
    fn request(&mut self) {
        let checked = self.random.usize(..self.held.len());
        self.store.check(&self.held[checked]);

        let granted = self.store.grant(self.random.u64(..));
        let released = self.random.usize(..self.held.len());
        self.store.release(std::mem::replace(&mut self.held[released], granted));
    }
}
