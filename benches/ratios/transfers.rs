//! Requests for two random keys, against two mutexes in a `DashMap` that are locked in the order of their keys.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bench_support::cpus::pinned_workers;
use bench_support::leases::{Keys, TERM, key};
use bench_support::threads::together;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::{KeyedLock, Leases};
use tokio::runtime::Runtime;
use tokio::task::yield_now;

use crate::measure::{Figure, Pace, Round, Side, rounds_of};
use crate::report::Report;

const TASKS: usize = 64;
/// The multiplications of a contending thread while it holds its keys, and again after it has released them.
const WORK: u32 = 100;

pub(crate) fn transfers(report: &Report, pace: Pace) {
    on_threads(report, pace, "free", Load { workers: 1, keys: 1_000 });
    for keys in [10_000, 16] {
        in_tasks(report, pace, &format!("tasks_keys{keys}"), Load { workers: TASKS, keys });
    }
    for keys in [1_000, 8] {
        on_threads(report, pace, &format!("threads_keys{keys}"), Load { workers: 8, keys });
    }
}

/// So many threads or tasks draw from so many keys.
#[derive(Clone, Copy)]
struct Load {
    workers: usize,
    keys: usize,
}

impl Load {
    /// Returns a function that draws two different keys for a worker.
    fn pairs(self, round: Round, worker: usize) -> impl FnMut() -> [u64; 2] {
        let mut keys = Keys::new(0..self.keys, round.number, worker);
        move || loop {
            let (from, to) = (keys.draw(), keys.draw());
            if from != to {
                return [from, to];
            }
        }
    }

    /// Returns the number of requests by each worker.
    fn share(self, round: Round) -> u64 {
        round.operations / self.workers as u64
    }

    fn time_threads(self, round: Round, request: impl Fn([u64; 2]) + Sync) -> Duration {
        let request = &request;
        together(self.workers, self.share(round), |thread| {
            let mut draw = self.pairs(round, thread);
            move || {
                request(draw());
                self.compute();
            }
        })
    }

    /// Does nothing on a single thread, whose cell is the cost of the request alone.
    fn compute(self) {
        if self.workers > 1 {
            black_box((0..WORK).fold(1_u64, |it, _| black_box(it).wrapping_mul(0x9e37_79b9)));
        }
    }

    /// Each task yields once while it holds the result of its request.
    fn time_tasks<F: Future<Output: Send> + Send>(
        self,
        runtime: &Runtime,
        round: Round,
        request: impl Fn([u64; 2]) -> F + Copy + Send + 'static,
    ) -> Duration {
        let spawn = |task| {
            let mut draw = self.pairs(round, task);
            runtime.spawn(async move {
                for _ in 0..self.share(round) {
                    let _held = request(draw()).await;
                    yield_now().await;
                }
            })
        };
        let start = Instant::now();
        for task in Vec::from_iter((0..self.workers).map(spawn)) {
            runtime.block_on(task).expect("a measured task");
        }
        start.elapsed()
    }
}

/// The peer in its fastest form: the keys exist already, and are never removed.
struct Mutexes<M>(DashMap<u64, Arc<M>, RandomState>);

impl<M: Default> Mutexes<M> {
    fn new(keys: usize) -> Self {
        Self((0..keys).map(|index| (key(index), Arc::default())).collect())
    }

    #[inline(always)]
    fn in_order(&self, [from, to]: [u64; 2]) -> [Arc<M>; 2] {
        [from.min(to), from.max(to)].map(|key| self.0.get(&key).expect("it was inserted").clone())
    }
}

fn on_threads(report: &Report, pace: Pace, workload: &str, load: Load) {
    let me = Leases::<u64>::default().holder("teller", TERM);
    let lock = KeyedLock::<u64>::new();
    let mutexes = Mutexes::<parking_lot::Mutex<()>>::new(load.keys);
    let with_leases = |keys| {
        let _held = me.acquire_array(keys).wait().expect("the keys differ");
        load.compute();
    };
    let with_lock = |keys| {
        let _held = lock.lock_all(keys).wait();
        load.compute();
    };
    let with_peer = |keys| {
        let [first, second] = mutexes.in_order(keys);
        let _held = (first.lock(), second.lock());
        load.compute();
    };
    let mut sides = [
        Side::new("leases", |round| load.time_threads(round, with_leases)),
        Side::new("lock", |round| load.time_threads(round, with_lock)),
        Side::new("dashmap", |round| load.time_threads(round, with_peer)),
    ];
    // Each thread needs several time slices, or the threads would run one after the other.
    measure(report, pace, workload, &mut sides, load.workers * pace.contended / 2);
}

fn in_tasks(report: &Report, pace: Pace, workload: &str, load: Load) {
    let runtime = pinned_workers(2).build().expect("a runtime");
    // Leaked, so that the tasks can borrow them.
    let me = &*Box::leak(Box::new(Leases::<u64>::default().holder("teller", TERM)));
    let lock = &*Box::leak(Box::new(KeyedLock::<u64>::new()));
    let mutexes = &*Box::leak(Box::new(Mutexes::<tokio::sync::Mutex<()>>::new(load.keys)));
    let with_leases =
        move |keys| async move { me.acquire_array(keys).await.expect("the keys differ") };
    let with_lock = move |keys| lock.lock_all(keys);
    let with_peer = move |keys| async move {
        let [first, second] = mutexes.in_order(keys);
        (first.lock_owned().await, second.lock_owned().await)
    };
    let mut sides = [
        Side::new("leases", |round| load.time_tasks(&runtime, round, with_leases)),
        Side::new("lock", |round| load.time_tasks(&runtime, round, with_lock)),
        Side::new("dashmap", |round| load.time_tasks(&runtime, round, with_peer)),
    ];
    measure(report, pace, workload, &mut sides, pace.contended.next_multiple_of(load.workers));
}

/// Reports the wall time per request. The last side is the peer. A round has so many `requests` of all workers together.
fn measure(report: &Report, pace: Pace, workload: &str, sides: &mut [Side<'_>], requests: usize) {
    let peer = sides.len() - 1;
    let cell = |side: &Side<'_>| format!("transfers_{workload}_{}/dashmap", side.name);
    let cells = Vec::from_iter(sides[..peer].iter().map(cell));
    if cells.iter().any(|cell| report.wants(cell)) {
        let nanos = rounds_of(sides, requests as u64, pace);
        for (cell, ours) in cells.iter().zip(&nanos) {
            report.times(cell, Figure::scaled(ours, &nanos[peer]));
        }
    }
}
