//! A job from its push to the end of its handler: through the runner, and through the other [`queues`].
//!
//! One task pushes a batch of jobs, and waits for them. `_t1` and `_t2` are the numbers of tokio workers.
//! A time is wall time per job.

mod queues;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bench_support::cpus::pinned_workers;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use self::queues::{BATCH, Queue};
use crate::measure::{Figure, Pace, Round, Side, quantile, rounds_of};
use crate::report::Report;

/// The name of each load, and its jobs per batch. In a trickle, the workers wait for jobs.
const LOADS: [(&str, u64); 2] = [("backlog", 1_000), ("trickle", 4)];
/// The jobs in a round: whole batches of either load.
const JOBS: u64 = 10_000;

/// What runs the handlers.
struct Executor {
    name: &'static str,
    /// The runner comes first.
    queues: &'static [Queue],
    tokio_workers: &'static [usize],
}

const EXECUTORS: [Executor; 2] = [
    Executor { name: "tasks", queues: queues::ON_TASKS, tokio_workers: &[1, 2] },
    // A single worker is not pinned, so the threads that its pushes start are not either.
    Executor { name: "threads", queues: queues::ON_THREADS, tokio_workers: &[1] },
];

pub(crate) fn jobs(report: &Report, pace: Pace) {
    for executor in &EXECUTORS {
        for (load, batch) in LOADS {
            executor.measure(report, pace, load, batch);
        }
    }
}

impl Executor {
    fn measure(&self, report: &Report, pace: Pace, load: &str, batch: u64) {
        for &workers in self.tokio_workers {
            let cell = |(name, _): &Queue| format!("runner_{}_{load}_t{workers}/{name}", self.name);
            let cells = Vec::from_iter(self.queues[1..].iter().map(cell));
            if cells.iter().any(|cell| report.wants(cell)) {
                for (cell, figure) in cells.iter().zip(self.compare(pace, workers, batch)) {
                    report.times(cell, figure);
                }
            }
        }
    }

    /// Compares the runner with each baseline. All results are scaled to the runner's median, so their times are comparable.
    fn compare(&self, pace: Pace, workers: usize, batch: u64) -> Vec<Figure> {
        let runtime = runtime(workers);
        let mut sides = Vec::from_iter(self.queues.iter().map(|&it| side(&runtime, it, batch)));
        // The warm-up starts the workers that a queue adds on demand.
        for side in &mut sides {
            side.nanos_each(Round { number: 0, operations: JOBS });
        }
        let nanos = rounds_of(&mut sides, JOBS, pace);
        let ours = quantile(&mut nanos[0].clone(), 0.5);
        let figure = |baseline: &Vec<f64>| {
            let ratio = Figure::of(&nanos[0], baseline).ratio;
            Figure { ours, reference: ours / ratio, ratio }
        };
        nanos[1..].iter().map(figure).collect()
    }
}

fn runtime(workers: usize) -> Runtime {
    let runtime = pinned_workers(workers).enable_time().build().expect("threads start");
    // A near timer, as any service has, keeps the peers' timeouts from waking tokio's driver.
    runtime.spawn(async {
        loop {
            sleep(Duration::from_secs(1)).await;
        }
    });
    runtime
}

fn side(runtime: &Runtime, (name, start): Queue, batch: u64) -> Side<'_> {
    /// Each job has a new key, as a queue holds a key until just after its handler has ended.
    static NEXT_KEY: AtomicU64 = AtomicU64::new(0);

    let push = runtime.block_on(async { start() });
    Side::new(name, move |round| {
        let push = Arc::clone(&push);
        // Relaxed: only this thread uses it.
        let first = NEXT_KEY.fetch_add(round.operations, Ordering::Relaxed);
        let producer = runtime.spawn(async move {
            let began = Instant::now();
            for key in (first..first + round.operations).step_by(batch as usize) {
                BATCH.run(key..key + batch, &push).await;
            }
            began.elapsed()
        });
        runtime.block_on(producer).expect("each job is accepted, and runs once")
    })
}
