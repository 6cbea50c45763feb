//! The thread pool: a trivial closure and its result, against tokio's `spawn_blocking` on as many threads.

use std::hint::black_box;
use std::time::Instant;

use leasehold::Pool;
use tokio::runtime::{Builder, Runtime};

use crate::leases::TERM;
use crate::measure::{Pace, Side, compare};
use crate::report::Report;

const THREADS: usize = 8;

/// Returns a side in which a task submits `batch` closures, and then awaits them all.
fn side<'a, F: Future>(
    name: &'static str,
    runtime: &'a Runtime,
    batch: u64,
    submit: impl Fn(u64) -> F + 'a,
) -> Side<'a> {
    Side::new(name, move |round| {
        let batches = round.operations.div_ceil(batch);
        let (mut pending, start) = (Vec::new(), Instant::now());
        runtime.block_on(async {
            for _ in 0..batches {
                pending.extend((0..batch).map(&submit));
                for result in pending.drain(..) {
                    black_box(result.await);
                }
            }
        });
        start.elapsed().mul_f64(round.operations as f64 / (batches * batch) as f64)
    })
}

pub(crate) fn pool(report: &mut Report, pace: Pace) {
    for (name, batch) in [("pool_1/spawn_blocking", 1), ("pool_64/spawn_blocking", 64)] {
        if !report.wants(name) {
            continue;
        }
        let runtime = Builder::new_current_thread().max_blocking_threads(THREADS).build();
        let runtime = runtime.expect("a runtime without drivers needs no resources");
        let pool = Pool::new(THREADS, TERM).expect("the settings are valid");
        let sides = vec![
            side("ours", &runtime, batch, |number| pool.run(move |_| number + 1)),
            side("tokio", &runtime, batch, |number| runtime.spawn_blocking(move || number + 1)),
        ];
        for (_, figure) in compare(sides, pace) {
            report.times(name, figure);
        }
    }
}
