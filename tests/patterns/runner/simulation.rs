//! Handlers that succeed, fail, panic, hang and heartbeat under random schedules, with shutdowns and restarts.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use leasehold::runner::{Permanent, Summary};

use super::{Boxed, Executor, Job, Work};
use crate::patterns::claims::Queue;
use crate::support::keys::planned_panic;
use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{TERM, Task};

const JOBS: u64 = 8;
const ATTEMPTS: usize = 3;
const STEP: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, PartialEq)]
enum Act {
    Succeed,
    /// Succeeds after two terms with heartbeats.
    Slow,
    /// Succeeds after waiting for two terms without heartbeats, and gives the job back if it is told to stop.
    Wait,
    Fail,
    Permanent,
    Panic,
    Hang,
}

#[derive(Default)]
struct Record {
    script: Vec<Act>,
    attempt: u32,
    token: u64,
    /// When the last run ended.
    ended: Duration,
    is_running: bool,
    successes: u32,
}

#[derive(Default)]
struct Log {
    now: Duration,
    records: Vec<Record>,
    concurrency: usize,
    /// Collected here, because the runner would catch a failed assertion in a handler.
    violations: Vec<&'static str>,
}

/// Lives as long as one call of the handler.
struct Run(Arc<Mutex<Log>>, usize);

impl Run {
    fn begin(shared: Arc<Mutex<Log>>, job: &Job) -> (Self, Act) {
        let (log, index) = (&mut *shared.lock().unwrap(), *job.key() as usize - 1);
        let running = log.records.iter().filter(|it| it.is_running).count();
        let record = &mut log.records[index];
        let is_retry = record.attempt > 0 && job.attempt() > record.attempt;
        // A hung handler is dropped up to two steps after its backoff began.
        let is_early =
            is_retry && log.now + 2 * STEP < record.ended + TERM * (1 << (record.attempt - 1));
        let checks = [
            (running >= log.concurrency, "too many handlers"),
            (record.is_running, "one job ran twice at once"),
            (job.token().get() <= record.token, "the token did not rise"),
            (job.attempt() > record.attempt + 1, "an attempt was skipped"),
            (is_early, "no backoff"),
        ];
        log.violations.extend(checks.iter().filter(|it| it.0).map(|it| it.1));
        (record.attempt, record.token, record.is_running) =
            (job.attempt(), job.token().get(), true);
        (Self(shared.clone(), index), record.script[job.attempt() as usize - 1])
    }

    fn now(&self) -> Duration {
        self.0.lock().unwrap().now
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let log = &mut *self.0.lock().unwrap();
        (log.records[self.1].is_running, log.records[self.1].ended) = (false, log.now);
    }
}

async fn handle(log: Arc<Mutex<Log>>, job: Job) -> Result<(), Boxed> {
    let (run, act) = Run::begin(log, &job);
    let is_long = matches!(act, Act::Slow | Act::Wait);
    let until = run.now() + if is_long { 2 * TERM } else { STEP * (job.token().get() % 2) as u32 };
    let (log, index) = (run.0.clone(), run.1);
    job.on_finish(move || log.lock().unwrap().records[index].successes += 1);
    if act == Act::Wait {
        let event = poll_fn(|cx| {
            cx.waker().wake_by_ref();
            if run.now() >= until || job.is_stopping() { Poll::Ready(()) } else { Poll::Pending }
        });
        job.renew_until(event).await.unwrap();
        if job.is_stopping() {
            job.give_back();
            return Ok(());
        }
    }
    poll_fn(|cx| {
        job.renew().unwrap();
        if run.now() >= until {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
    match act {
        Act::Succeed | Act::Slow | Act::Wait => {}
        Act::Fail => return Err("failed".into()),
        Act::Permanent => return Err(Permanent::new("invalid").into()),
        Act::Panic => planned_panic(),
        Act::Hang => std::future::pending().await,
    }
    Ok(())
}

/// Runs one runner until the queue is empty, or until a random shutdown.
fn run_once(queue: &Queue, log: &Arc<Mutex<Log>>, random: &mut Rng) -> Summary {
    let (mut executor, concurrency) = (Executor::new(random.u64(..)), random.usize(1..5));
    log.lock().unwrap().concurrency = concurrency;
    let runner = queue.jobs.runner("ann", TERM).concurrency(concurrency).backoff(TERM..=TERM * 9);
    let shared = log.clone();
    let handler = move |job| Box::pin(handle(shared.clone(), job)) as Work;
    let running = runner.until_empty().spawn_tasks(executor.spawner(), handler).unwrap();
    let mut pass = |steps, random: &mut Rng| {
        for _ in 0..steps {
            (0..random.u8(1..4)).for_each(|_| executor.round());
            log.lock().unwrap().now += STEP;
            queue.world.jump(STEP);
            if executor.tasks.is_empty() {
                break;
            }
        }
    };
    let mut done;
    if random.one_in(3) {
        done = Task::waiting(running);
        pass(1_000, random);
    } else {
        pass(random.u32(..20), random);
        let grace = random.u32(..8);
        done = Task::new(running.shutdown(STEP * grace));
        pass(grace + 1, random);
    }
    executor.settle();
    assert!(executor.tasks.is_empty(), "tasks are left");
    assert_eq!(queue.jobs.stats().claimed, 0);
    done.poll().expect("the runner has stopped").unwrap()
}

fn simulate(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let constructors = [Queue::new, Queue::with_timers, Queue::of_leases];
    let queue = random.pick(&constructors)().filled(JOBS);
    let jobs = queue.jobs.clone().max_attempts(ATTEMPTS as u32);
    let acts =
        [Act::Succeed, Act::Slow, Act::Wait, Act::Fail, Act::Permanent, Act::Panic, Act::Hang];
    let mut script = || (0..ATTEMPTS).map(|_| *random.pick(&acts)).collect();
    let records = (0..JOBS).map(|_| Record { script: script(), ..Record::default() }).collect();
    let log = Arc::new(Mutex::new(Log { records, ..Log::default() }));

    let (mut finished, mut failed) = (0, 0);
    while jobs.stats().ready + jobs.stats().delayed > 0 {
        let summary = run_once(&queue, &log, &mut random);
        (finished, failed) = (finished + summary.finished, failed + summary.failed);
    }

    // Whatever the schedule and the shutdowns, each job ends as its script says.
    let (log, buried, metrics) = (log.lock().unwrap(), jobs.buried(), jobs.metrics());
    assert_eq!(log.violations, [""; 0]);
    for (key, record) in (1..).zip(&log.records) {
        let is_final = |act: &Act| !matches!(act, Act::Fail | Act::Panic | Act::Hang);
        let last = record.script.iter().position(is_final).unwrap_or(ATTEMPTS - 1);
        let succeeds = matches!(record.script[last], Act::Succeed | Act::Slow | Act::Wait);
        assert_eq!((record.attempt, record.successes), (last as u32 + 1, succeeds.into()));
        let attempts = buried.iter().find(|it| it.key == key).map(|it| it.attempts);
        assert_eq!(attempts, (!succeeds).then_some(record.attempt));
    }
    assert_eq!((finished, failed), (metrics.finished, metrics.retries + metrics.dead_letters));
}

#[test]
fn each_job_ends_as_its_handler_decides() {
    for_seeds(if full() { 20_000 } else { 300 }, simulate);
}
