//! The thread pool: a closure and its result, against tokio's `spawn_blocking`, rayon and `blocking` on as many threads.

use std::cell::RefCell;
use std::convert::Infallible;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bench_support::leases::TERM;
use cpu_time::ProcessTime;
use leasehold::Pool;
use lockable::LockPool;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::measure::{Figure, Pace, Side, rounds};
use crate::report::Report;

const THREADS: NonZeroUsize = NonZeroUsize::new(8).expect("not 0");
const KEYS: u64 = 1_000;

pub(crate) fn pool(report: &Report, pace: Pace) {
    // A round must be long enough for the scheduler to settle, and for 1,024 tasks to take several turns.
    let pace = Pace { side: pace.side / 2, part: pace.part * 5, ..pace };
    for (tasks, micros) in [(1, 0), (64, 0), (1_024, 0), (64, 10)] {
        from_tasks(report, pace, tasks, Duration::from_micros(micros));
    }
}

/// Tasks on two tokio workers, each of which awaits one closure at a time.
struct Callers {
    runtime: Runtime,
    tasks: u64,
    /// By side, the process's CPU time for each closure in each round, in nanoseconds.
    cpu: RefCell<Vec<Vec<f64>>>,
}

impl Callers {
    /// Returns the next side. Each task has a clone of `pool`, and calls `submit` with it and a key.
    fn side<P: Clone + Send + 'static, E, F: Future<Output = Result<(), E>> + Send + 'static>(
        &self,
        pool: P,
        submit: impl Fn(&P, u64) -> F + Copy + Send + 'static,
    ) -> Side<'_> {
        let index = self.cpu.borrow().len();
        self.cpu.borrow_mut().push(Vec::new());
        Side::new("", move |round| {
            let (tasks, each) = (self.tasks, round.operations.div_ceil(self.tasks));
            let (cpu, start) = (ProcessTime::now(), Instant::now());
            let callers = Vec::from_iter((0..tasks).map(|task| {
                let (pool, mut keys) = (pool.clone(), fastrand::Rng::with_seed(task));
                self.runtime.spawn(async move {
                    for _ in 0..each {
                        let has_run = submit(&pool, keys.u64(..KEYS)).await.is_ok();
                        assert!(has_run, "a closure was rejected");
                    }
                })
            }));
            self.runtime.block_on(async {
                for caller in callers {
                    caller.await.expect("no task panics");
                }
            });
            let (took, closures) = (start.elapsed(), (tasks * each) as f64);
            self.cpu.borrow_mut()[index].push(cpu.elapsed().as_nanos() as f64 / closures);
            took.mul_f64(round.operations as f64 / closures)
        })
    }
}

fn spin(work: Duration) {
    if !work.is_zero() {
        let start = Instant::now();
        while start.elapsed() < work {}
    }
}

fn from_tasks(report: &Report, pace: Pace, tasks: u64, work: Duration) {
    let cells =
        ["/spawn_blocking", "/rayon", "/blocking", "_keyed/spawn_blocking", "_cpu/spawn_blocking"];
    let cells = cells.map(|cell| format!("pool_tasks{tasks}_{}us{cell}", work.as_micros()));
    if !cells.iter().any(|cell| report.wants(cell)) {
        return;
    }
    // The workers are not pinned: the threads that they start would inherit their CPU.
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).max_blocking_threads(THREADS.get()).build();
    let callers =
        Callers { runtime: runtime.expect("threads start"), tasks, cpu: RefCell::default() };
    let pool = Pool::new(THREADS.get(), TERM).expect("the settings are valid");
    let rayon = rayon::ThreadPoolBuilder::new().num_threads(THREADS.get()).build();
    blocking::set_max_blocking_threads(THREADS);
    let mut sides = [
        callers.side(pool.clone(), move |pool, _| pool.run(move |_| spin(work))),
        callers.side((), move |(), _| spawn_blocking(move || spin(work))),
        callers.side(Arc::new(rayon.expect("threads start")), move |rayon, _| {
            let (reply, replied) = oneshot::channel();
            rayon.spawn(move || _ = (spin(work), reply.send(())));
            replied
        }),
        callers.side((), move |(), _| {
            blocking::unblock(move || {
                spin(work);
                Ok::<(), Infallible>(())
            })
        }),
        callers.side(pool, move |pool, key| pool.run_keyed(key, move |_| spin(work))),
        callers.side(Arc::new(LockPool::new()), move |locks, key| {
            let locks = locks.clone();
            async move {
                let _guard = locks.async_lock(key).await;
                spawn_blocking(move || spin(work)).await
            }
        }),
    ];
    let (wall, cpu) = (rounds(&mut sides, pace), callers.cpu.borrow());
    // The first side also ran before the rounds, to size them.
    let our_cpu = &cpu[0][cpu[0].len() - cpu[1].len()..];
    let times =
        [(0, 1), (0, 2), (0, 3), (4, 5)].map(|(ours, peer)| Figure::of(&wall[ours], &wall[peer]));
    for (cell, figure) in cells.iter().zip(times.into_iter().chain([Figure::of(our_cpu, &cpu[1])]))
    {
        report.times(cell, figure);
    }
}
