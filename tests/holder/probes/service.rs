//! Tasks that wait under wanted leases, on a manual clock and a [model](super::runtime) of tokio.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::runner::Job;
use leasehold::{Acquire, Lease, Leases, Watch};
use support::channel::channel;
use support::{TERM, Task, Tier, World};

use super::runtime::{Handle, Load, Runtime, STEP, Source, Work};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Mode {
    DistantDeadline,
    /// As remote leases are kept.
    ProbedTimers,
    /// Jobs of a runner, which are always probed, and have a relay for each wait.
    Jobs,
}

pub(super) const MODES: [Mode; 3] = [Mode::DistantDeadline, Mode::ProbedTimers, Mode::Jobs];

/// What a task does under its lease.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Habit {
    /// One wait, for an event that never comes.
    Idle,
    /// One wait after another, each for so long.
    Waits(Duration, Source),
    /// Like `Idle`, in a `select!` with an interval.
    Selects(Duration),
    /// No wait: it calls `renew` between sleeps of this length.
    Renews(Duration),
    /// No wait: it sleeps for this long, under a limit of eight terms.
    RenewsFor(Duration),
}

enum Held {
    Lease(Lease<u64>),
    Job(Job<u64, u64>),
}

/// Calls a method that leases and jobs both have.
macro_rules! on_held {
    ($held:expr, $it:ident => $call:expr) => {
        match $held {
            Held::Lease($it) => $call,
            Held::Job($it) => $call,
        }
    };
}

impl Held {
    /// Returns whether the lease is still valid.
    async fn wait_for(&mut self, event: Pin<&mut (dyn Future<Output = ()> + Send)>) -> bool {
        on_held!(self, it => it.renew_until(event).await.is_ok())
    }

    async fn follow(mut self, habit: Habit, task: Handle) {
        match habit {
            Habit::Idle => _ = self.wait_for(pin!(pending())).await,
            Habit::Waits(time, source) => {
                while self.wait_for(pin!(task.sleep(time, source))).await {}
            }
            Habit::Selects(period) => {
                let event = pin!(pending());
                let mut wait = pin!(self.wait_for(event));
                let mut is_valid = true;
                while is_valid {
                    let mut tick = pin!(task.sleep(period, Source::Worker));
                    let select = poll_fn(|cx| match wait.as_mut().poll(cx) {
                        Poll::Ready(_) => Poll::Ready(false),
                        Poll::Pending => tick.as_mut().poll(cx).map(|()| true),
                    });
                    is_valid = select.await;
                }
            }
            Habit::Renews(period) => {
                while on_held!(&mut self, it => it.renew().is_ok()) {
                    task.sleep(period, Source::Worker).await;
                }
            }
            Habit::RenewsFor(time) => {
                while on_held!(&mut self, it => it.renew_for(TERM * 8).is_ok()) {
                    task.sleep(time, Source::OtherThread).await;
                }
            }
        }
    }
}

/// What a test sees of a lease.
enum Observer {
    /// With the standby that makes it wanted.
    Lease(Watch<u64>, Task<'static, <Acquire<u64> as Future>::Output>),
    /// The runner's own tasks do not run, so its queue tells whether the job has passed on.
    Job { job: Job<u64, u64>, queue: Claims<u64, u64>, _runner: Box<dyn std::any::Any> },
}

pub(super) struct Service {
    pub(super) world: World,
    pub(super) leases: Leases<u64>,
    pub(super) runtime: Runtime,
    mode: Mode,
    observers: Vec<Observer>,
}

impl Service {
    /// Returns idle tasks on one thread.
    pub(super) fn new(mode: Mode, count: usize) -> Self {
        Self::with_terms(mode, count, |_| TERM)
    }

    pub(super) fn with_terms(mode: Mode, count: usize, term: impl Fn(u32) -> Duration) -> Self {
        let mut service = Self::with_workers(mode, 1);
        (0..count).for_each(|number| service.spawn(term(number as u32), Habit::Idle));
        service
    }

    /// Returns one without tasks.
    pub(super) fn with_workers(mode: Mode, workers: usize) -> Self {
        let is_timed = mode == Mode::ProbedTimers;
        let world = World::of(if is_timed { Tier::DistantInTable } else { Tier::Distant });
        let leases = match is_timed {
            // Only the first leases on a table get distant deadlines.
            true => Leases::with_distant_deadlines(&world.table, false),
            false => world.leases.clone(),
        };
        Self { world, leases, runtime: Runtime::new(workers), mode, observers: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.observers.len()
    }

    pub(super) fn spawn(&mut self, term: Duration, habit: Habit) {
        let key = self.len() as u64;
        let (held, observer) = match self.mode {
            Mode::Jobs => self.start_job(key, term),
            Mode::DistantDeadline | Mode::ProbedTimers => {
                let lease = self.leases.holder("ann", term).acquire(key).wait().unwrap();
                let standby = Task::waiting(self.leases.holder("bob", TERM).acquire(key));
                let observer = Observer::Lease(lease.watch(), standby);
                (Held::Lease(lease), observer)
            }
        };
        self.observers.push(observer);
        self.runtime.spawn(|task| Box::pin(held.follow(habit, task)) as Work);
    }

    /// Starts a runner whose handler lends its job.
    fn start_job(&self, key: u64, term: Duration) -> (Held, Observer) {
        let queue = Claims::<u64, u64>::from(self.leases.clone()).max_attempts(1);
        queue.push(key, key).unwrap();
        let (spawn, spawned) = channel();
        let (lend, lent) = channel();
        let handler = move |job: Job<u64, u64>| {
            _ = lend.send(job);
            pending::<Result<(), String>>()
        };
        let runner = queue.runner("ann", term).on_failure(|_| ());
        let running = runner.spawn_tasks(move |task| _ = spawn.send(task), handler).unwrap();
        let mut tasks = Vec::new();
        loop {
            tasks.extend(spawned.try_iter().map(Task::new));
            tasks.retain_mut(|task| task.poll().is_none());
            if let Some(job) = lent.try_iter().next() {
                let _runner = Box::new((tasks, running));
                return (Held::Job(job.clone()), Observer::Job { job, queue, _runner });
            }
        }
    }

    pub(super) fn run(&mut self, load: Load, time: Duration) {
        for _ in 0..time.as_micros() / STEP.as_micros() {
            self.world.jump(STEP);
            self.runtime.step(load);
        }
    }

    /// Stops the whole process for some time.
    pub(super) fn pause(&mut self, time: Duration) {
        self.runtime.pause(time);
        self.world.jump(time);
    }

    /// Blocks a worker in a request for two keys, which holds the first. Dropping the result frees the second.
    pub(super) fn block_in_acquire_all(&mut self, worker: usize) -> Lease<u64> {
        let keys = [u64::MAX - 1, u64::MAX];
        let mut second = self.leases.holder("cat", TERM).acquire(keys[1]).wait().unwrap();
        second.renew_for(Duration::MAX).unwrap();
        let request = self.leases.holder("dan", TERM).acquire_all(keys);
        self.runtime.block_on(worker, Box::pin(async move { drop(request.await.unwrap()) }));
        second
    }

    pub(super) fn is_lost(&self, number: usize) -> bool {
        match &self.observers[number] {
            Observer::Lease(watch, _) => watch.check().is_err(),
            Observer::Job { job, .. } => job.check().is_err(),
        }
    }

    /// Returns the numbers of the tasks that have lost their leases.
    pub(super) fn lost(&self) -> Vec<usize> {
        (0..self.len()).filter(|number| self.is_lost(*number)).collect()
    }

    pub(super) fn has_passed_on(&self, number: usize) -> bool {
        match &self.observers[number] {
            Observer::Lease(_, standby) => standby.is_woken(),
            Observer::Job { queue, .. } => !queue.buried().is_empty(),
        }
    }

    pub(super) fn passed_on(&self) -> usize {
        (0..self.len()).filter(|number| self.has_passed_on(*number)).count()
    }

    /// Leaves only their tasks to keep the later leases allocated.
    pub(super) fn observe_only(&mut self, count: usize) {
        self.observers.truncate(count);
    }

    pub(super) fn hang(&mut self, hung: &[usize]) {
        let mut queues = self.runtime.queues();
        hung.iter().for_each(|number| queues.tasks[*number].is_hung = true);
    }

    pub(super) fn probes(&self) -> usize {
        self.runtime.queues().tasks.iter().map(|task| task.probes).sum()
    }

    pub(super) fn longest_global_queue(&self) -> usize {
        self.runtime.queues().longest_global_queue
    }
}
