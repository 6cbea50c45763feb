//! Settings, reports, and failures of the executor and the backend.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use leasehold::claims::NextError;
use leasehold::runner::backend::{Backend, BackendClaim, Delivery, Outcome};
use leasehold::runner::{RunError, Runner};
use leasehold::{Holder, Lease, Reply};

use super::{Executor, Work, fail, hang};
use crate::patterns::claims::Queue;
use crate::support::channel::channel;
use crate::support::{LIMIT, TERM, TICK, Task, World};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn invalid_settings_are_rejected_at_the_start() {
    let queue = Queue::with(1);
    let runner = |term| queue.jobs.runner("ann", term);
    for (runner, named) in [
        (runner(Duration::ZERO), "term"),
        (runner(Duration::MAX), "term of a job runner"),
        (runner(Duration::from_secs(12 * 86_400)), "term of a job runner"),
        (runner(TERM).concurrency(0), "concurrency"),
        (runner(TERM).backoff(TERM..=SECOND), "backoff"),
    ] {
        let error = runner.spawn_tasks(Executor::new(0).spawner(), hang).unwrap_err();
        assert!(matches!(&error, RunError::Invalid(text) if text.contains(named)), "{error}");
    }
}

/// On shared leases most keys have the same token.
#[test]
fn retries_are_spread_out_although_the_tokens_are_equal() {
    let (queue, mut executor) = (Queue::of_leases().filled(200), Executor::new(0));
    let runner = queue.jobs.runner("ann", TERM).backoff(100 * SECOND..=900 * SECOND);
    let _running = runner.spawn_tasks(executor.spawner(), fail).unwrap();
    executor.settle();
    queue.world.jump(100 * SECOND);
    for fifth in 1..=5 {
        let before = queue.jobs.stats().delayed;
        queue.world.jump(10 * SECOND);
        let due = before - queue.jobs.stats().delayed;
        assert!((15..70).contains(&due), "{due} retries in fifth {fifth} of the range");
    }
}

#[test]
fn the_jitter_repeats_on_a_manual_clock_although_the_tokens_differ() {
    let delayed_per_second = || {
        let (queue, mut executor) = (Queue::with(100), Executor::new(0));
        let runner = queue.jobs.runner("ann", TERM).backoff(100 * SECOND..=900 * SECOND);
        let _running = runner.spawn_tasks(executor.spawner(), fail).unwrap();
        executor.settle();
        Vec::from_iter((0..150).map(|_| {
            queue.world.jump(SECOND);
            queue.jobs.stats().delayed
        }))
    };
    assert_eq!(delayed_per_second(), delayed_per_second());
}

#[test]
fn an_idle_runner_stops_when_its_leases_are_closed() {
    let by_leases: fn(&World) = |world| drop(world.leases.close());
    for close in [by_leases, |world| world.table.close()] {
        for queue in [Queue::new(), Queue::of_leases()] {
            let mut executor = Executor::new(0);
            let runner = queue.jobs.runner("ann", TERM).concurrency(2);
            let mut running = Task::waiting(runner.spawn_tasks(executor.spawner(), hang).unwrap());
            executor.settle();
            close(&queue.world);
            executor.settle();
            assert_eq!(running.run(), Some(Ok(Default::default())));
        }
    }
}

#[test]
fn retries_double_up_to_the_limit_and_are_spread_out() {
    let (queue, mut executor) = (Queue::with(100), Executor::new(0));
    let runner = queue.jobs.runner("ann", TERM).backoff(2 * SECOND..=9 * SECOND);
    let _running = runner.spawn_tasks(executor.spawner(), fail).unwrap();
    for (low, high) in [(2, 3), (4, 6), (6, 9), (6, 9)] {
        executor.settle();
        let half = SECOND * (high - low) / 2;
        let due = [SECOND * low - TICK, half, half + TICK].map(|time| {
            queue.world.jump(time);
            100 - queue.jobs.stats().delayed
        });
        assert!(matches!(due, [0, 25..75, 100]), "{due:?}");
    }
}

#[test]
fn the_pool_grows_on_demand_and_a_shutdown_returns_its_jobs() {
    for (limit, running_jobs) in [(100, 100), (usize::MAX, 300)] {
        let (queue, mut executor) = (Queue::with(300), Executor::new(0));
        let runner = queue.jobs.runner("ann", TERM).concurrency(limit);
        let running = runner.spawn_tasks(executor.spawner(), hang).unwrap();
        executor.settle();
        let mut done = Task::waiting(running.shutdown(SECOND));
        for (time, claimed) in [(SECOND, running_jobs), (TICK, 0)] {
            queue.world.jump(time);
            executor.settle();
            assert_eq!(queue.jobs.metrics().claimed, claimed);
        }
        assert_eq!(done.run().unwrap().unwrap().returned, running_jobs);
        assert_eq!(queue.jobs.metrics().retries, 0);
        assert!(crate::patterns::claims::ready(&queue.worker("bob")).into_iter().eq(1..=300));
    }
}

#[test]
fn a_dropped_task_stops_the_runner_and_costs_no_attempt() {
    for task in 0..2 {
        let (queue, mut executor) = (Queue::with(1), Executor::new(0));
        let running = queue.jobs.runner("ann", TERM).spawn_tasks(executor.spawner(), hang);
        let mut done = Task::waiting(running.unwrap());
        executor.settle();
        executor.tasks.remove(task);
        executor.settle();
        assert_eq!(done.run(), Some(Err(RunError::Cancelled)));
        assert_eq!((queue.jobs.stats().ready, queue.jobs.metrics().retries), (1, 0));
    }
}

/// A backend that fails its first request, and never confirms an outcome.
struct Unreliable(Holder<u64>, AtomicU64);
pub(super) struct Unconfirmed(pub(super) Lease<u64>);

impl Backend for Unreliable {
    type Key = u64;
    type Item = u64;
    type Claim = Unconfirmed;

    async fn next(&self, _: bool) -> Result<Delivery<u64, u64, Unconfirmed>, NextError> {
        let key = self.1.fetch_add(1, SeqCst);
        if key == 0 {
            return Err(NextError::Failed("disk full".into()));
        }
        Ok(Delivery::new(key, Arc::new(key), Unconfirmed(self.0.acquire(key).await.unwrap())))
    }
}

impl BackendClaim for Unconfirmed {
    type LeaseKey = u64;

    fn lease(&mut self) -> &mut Lease<u64> {
        &mut self.0
    }

    fn delay_if_lost(&mut self, _: Duration) {}

    fn may_be_finished(&self) -> bool {
        true
    }

    fn end(self, _: Outcome) -> Reply<Result<(), String>> {
        Reply::new(pending())
    }
}

#[test]
fn a_failure_is_displayed_on_one_line() {
    let queue = Queue::with(1);
    let mut executor = Executor::new(0);
    let (report, reports) = channel();
    let runner =
        queue.jobs.runner("ann", TERM).on_failure(move |it| _ = report.send(it.to_string()));
    let fail = |_| Box::pin(async { Err("a\nb\x1b".into()) }) as Work;
    let _running = runner.spawn_tasks(executor.spawner(), fail).unwrap();
    executor.settle();
    assert_eq!(reports.try_recv().unwrap(), r"attempt 1 at job 1 failed: a\nb\u{1b}");
}

#[test]
fn an_unreliable_backend_stops_a_batch_run_but_not_a_service_or_its_shutdown() {
    let (world, mut executor) = (World::new(), Executor::new(0));
    let runner = || Runner::new(Unreliable(world.holder("ann"), 0.into()), &world.leases, TERM);
    let batch = runner().until_empty().spawn_tasks(executor.spawner(), hang).unwrap();
    let (report, reports) = channel();
    let service = runner().on_failure(move |failure| report.send(failure.to_string()).unwrap());
    let service = service.spawn_tasks(executor.spawner(), hang).unwrap();
    let mut pass = |time| {
        world.jump(time + TICK);
        executor.settle();
        reports.try_iter().collect::<String>()
    };
    assert!(pass(TICK).contains("disk full"));
    assert!(matches!(Task::new(batch).poll(), Some(Err(RunError::Failed(_)))));
    assert_eq!(pass(SECOND) + &pass(LIMIT), "", "a job that may be finished gets another term");
    assert!(pass(TERM).starts_with("attempt 1 at job 1 failed: the worker lost its lease"));

    let mut done = Task::waiting(service.shutdown(Duration::ZERO));
    pass(TICK);
    assert_eq!(done.run(), None);
    pass(2 * SECOND);
    assert_eq!(done.run().unwrap().unwrap().returned, 0);
}

/// A backend whose leases expire on their way to the worker.
struct Slow(World);

impl Backend for Slow {
    type Key = u64;
    type Item = u64;
    type Claim = Unconfirmed;

    async fn next(&self, _: bool) -> Result<Delivery<u64, u64, Unconfirmed>, NextError> {
        let lease = self.0.acquire("ann", 1);
        self.0.jump(2 * TERM);
        Ok(Delivery::new(1, Arc::new(1), Unconfirmed(lease)))
    }
}

#[test]
fn no_handler_starts_for_a_job_that_arrives_lost() {
    let (world, mut executor) = (World::new(), Executor::new(0));
    let (started, starts) = channel();
    let runner = Runner::new(Slow(world.clone()), &world.leases, TERM);
    let handler = move |job| {
        started.send(()).unwrap();
        hang(job)
    };
    let _running = runner.spawn_tasks(executor.spawner(), handler).unwrap();
    executor.settle();
    assert_eq!(starts.try_iter().count(), 0);
}
