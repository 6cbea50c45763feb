//! The runner, on the manual clock.

mod backlogs;
mod blocked;
mod faults;
mod first_term;
mod growth;
mod handlers;
mod mixed;
mod outages;
mod repeats;
mod retry_in;
mod simulation;
mod sweeper;
mod tasks;
mod threads;
mod waits;

use std::pin::Pin;
use std::time::Duration;

use fastrand::Rng;
use leasehold::runner::{self, Runner, Running, Summary};

use crate::patterns::claims::Queue;
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::{TERM, Task};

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

/// A runner on tasks.
struct Service {
    queue: Queue,
    executor: Executor,
    running: Task<'static, Result<Summary, runner::RunError>>,
}

impl Service {
    /// Starts a runner with the default settings.
    fn new(jobs: u64, handler: impl Fn(Job) -> Work + Send + Sync + 'static) -> Self {
        Self::start(Queue::with(jobs), |runner| runner, handler)
    }

    fn start(
        queue: Queue,
        configure: fn(Runner<u64, u64>) -> Runner<u64, u64>,
        handler: impl Fn(Job) -> Work + Send + Sync + 'static,
    ) -> Self {
        let executor = Executor::new(0);
        let runner = configure(queue.jobs.runner("ann", TERM));
        let running: Running = runner.spawn_tasks(executor.spawner(), handler).unwrap();
        let mut service = Self { queue, executor, running: Task::new(running) };
        service.after(Duration::ZERO);
        service
    }

    /// Lets time pass at once, and returns the totals of finished jobs, retries and dead letters.
    fn after(&mut self, time: Duration) -> [u64; 3] {
        self.queue.world.jump(time);
        self.executor.settle();
        while self.executor.tasks.iter().any(Task::is_woken) {
            self.executor.settle();
        }
        let metrics = self.queue.jobs.metrics();
        [metrics.finished, metrics.retries, metrics.dead_letters]
    }

    /// Does the same in 600 steps.
    fn during(&mut self, time: Duration) -> [u64; 3] {
        (0..600).map(|_| self.after(time / 600)).fold([0; 3], |_, totals| totals)
    }

    fn has_stopped(&mut self) -> bool {
        self.running.poll().map(Result::unwrap).is_some()
    }
}
