//! The thread pool: real threads on the manual clock. A test moves the clock only after its closures have started.

mod cancelled;
mod detached;
mod faults;
mod guarantees;
mod overload;
mod reports;
mod rules;
mod search;
mod simulation;
mod tenants;
mod threads;

use std::time::{Duration, Instant};

use leasehold::metrics::PoolMetrics;
use leasehold::pool::{Builder, Pool, Run, Work};

use crate::support::channel::{Receiver, Sender, channel};
use crate::support::hazards::PATIENCE;
use crate::support::{LIMIT, TERM, World};

struct Rig {
    world: World,
    pool: Pool,
}

/// A closure that returns when the test drops its gate.
struct Gated {
    run: Run<u64>,
    gate: Gate,
}

struct Gate {
    started: Receiver<Work>,
    /// Dropping it lets the closure return, and a message makes it panic.
    open: Sender<()>,
}

impl Gate {
    #[track_caller]
    fn started(&self) -> Work {
        self.started.recv_timeout(PATIENCE).expect("the closure starts")
    }

    /// Asserts that the closure was dropped without a start.
    #[track_caller]
    fn assert_never_starts(&self) {
        let error = self.started.recv_timeout(PATIENCE).unwrap_err();
        assert_eq!(error, std::sync::mpsc::RecvTimeoutError::Disconnected);
    }
}

impl Gated {
    /// Lets the closure return, and waits for the outcome.
    fn finish(self) -> Result<u64, leasehold::pool::PoolError> {
        drop(self.gate);
        self.run.timeout(PATIENCE).wait()
    }
}

fn totals(metrics: PoolMetrics) -> [u64; 5] {
    [metrics.finished, metrics.panicked, metrics.hangs, metrics.rejected, metrics.cancelled]
}

impl Rig {
    fn new(threads: usize) -> Self {
        Self::with(threads, |builder| builder)
    }

    fn with(threads: usize, configure: impl FnOnce(Builder) -> Builder) -> Self {
        let world = World::new();
        let pool = configure(Pool::builder(threads, TERM).clock_of(&world.leases)).build().unwrap();
        Self { world, pool }
    }

    /// Submits a closure that returns `value`.
    fn submit(&self, key: Option<u64>, value: u64) -> Gated {
        let ((start, started), (open, opened)) = (channel(), channel());
        let closure = move |work: &Work| {
            let _ = start.send(work.clone());
            if opened.recv().is_ok() {
                std::panic::resume_unwind(Box::new("a bug"));
            }
            value
        };
        let run = match key {
            Some(key) => self.pool.run_keyed(key, closure),
            None => self.pool.run(closure),
        };
        Gated { run, gate: Gate { started, open } }
    }

    fn start(&self, key: Option<u64>) -> (Gated, Work) {
        let gated = self.submit(key, 7);
        let work = gated.gate.started();
        (gated, work)
    }

    /// Lets the leases of all running closures expire.
    fn expire(&self) {
        self.world.jump(LIMIT);
    }

    /// Asserts that the metrics count each submission once, which holds at any moment.
    #[track_caller]
    fn assert_counts(&self, submissions: u64) {
        let metrics = self.pool.metrics();
        let ended: u64 = totals(metrics).iter().sum();
        assert_eq!(metrics.queued + metrics.running + ended, submissions, "{metrics:?}");
    }

    /// Waits until so many closures are queued, running and hung.
    #[track_caller]
    fn reaches(&self, expected: [usize; 3]) {
        let give_up = Instant::now() + PATIENCE;
        loop {
            let stats = self.pool.stats();
            if [stats.queued, stats.running, stats.hung] == expected {
                return;
            }
            assert!(Instant::now() < give_up, "{stats:?}, and not {expected:?}");
            std::thread::sleep(Duration::from_micros(100));
        }
    }
}
