//! The runner, on the manual clock.

mod backlogs;
mod blocked;
mod faults;
mod first_term;
mod growth;
mod handlers;
mod retry_in;
mod simulation;
mod sweeper;
mod tasks;
mod threads;
mod waits;

use std::pin::Pin;
use std::time::Duration;

use fastrand::Rng;
use leasehold::runner::{self, Summary};

use crate::support::Task;
use crate::support::channel::{Receiver, Sender, channel};

const GRACE: Duration = Duration::from_secs(1);
/// How long the sweeper leaves a step of a shutdown to the executor.
const HEAD_START: Duration = Duration::from_millis(100);
/// How long after its deadline a shutdown may reply.
const LATEST: Duration = Duration::from_secs(2);

type Job = runner::Job<u64, u64>;
type Boxed = Box<dyn std::error::Error + Send + Sync>;
/// The future of most handlers here, because the runner's worker is compiled once for each type.
type Work = Pin<Box<dyn Future<Output = Result<(), Boxed>> + Send>>;

fn hang(_: Job) -> Work {
    Box::pin(std::future::pending())
}

fn fail(_: Job) -> Work {
    Box::pin(async { Err("failed".into()) })
}

fn counts(summary: Summary) -> [u64; 4] {
    [summary.finished, summary.failed, summary.returned, summary.unconfirmed]
}

/// Polls tasks only when they were woken, in a seeded random order.
struct Executor {
    spawned: (Sender<runner::Task>, Receiver<runner::Task>),
    tasks: Vec<Task<'static, ()>>,
    random: Rng,
}

impl Executor {
    fn new(seed: u64) -> Self {
        Self { spawned: channel(), tasks: Vec::new(), random: Rng::with_seed(seed) }
    }

    fn spawner(&self) -> impl Fn(runner::Task) + use<> {
        let sender = self.spawned.0.clone();
        move |task| _ = sender.send(task)
    }

    fn round(&mut self) {
        self.random.shuffle(&mut self.tasks);
        self.tasks.retain_mut(|task| task.run().is_none());
        for mut task in self.spawned.1.try_iter().map(Task::new) {
            if task.poll().is_none() {
                self.tasks.push(task);
            }
        }
    }

    /// Runs more rounds than any chain of wakeups in these tests is long.
    fn settle(&mut self) {
        (0..20).for_each(|_| self.round());
    }
}
