//! A worker yields after it has woken another task. No job pays for the backlog that follows.

use std::future::pending;
use std::time::Duration;

use leasehold::claims::PushOptions;
use leasehold::runner::Running;

use super::{Executor, Job, Work};
use crate::patterns::claims::Queue;
use crate::support::channel::{Receiver, channel};
use crate::support::{RECLAIMED, TERM, TICK};

/// How long a job is kept while its worker yields, as the manual states.
const YIELD_LIMIT: Duration = TERM.saturating_mul(16);

/// A runner whose handlers begin with `renew_for`, and never return.
struct Service {
    queue: Queue,
    executor: Executor,
    /// For each handler that has started, whether its lease was valid.
    starts: Receiver<bool>,
    _running: Running,
}

impl Service {
    fn new(queue: Queue, concurrency: usize, seed: u64) -> Self {
        let mut executor = Executor::new(seed);
        let (started, starts) = channel();
        let handler = move |job: Job| -> Work {
            started.send(job.renew_for(Duration::MAX).is_ok()).unwrap();
            Box::pin(pending())
        };
        let runner = queue.jobs.runner("ann", TERM).concurrency(concurrency).on_failure(|_| ());
        let _running = runner.spawn_tasks(executor.spawner(), handler).unwrap();
        executor.settle();
        Self { queue, executor, starts, _running }
    }

    /// Returns a service with a worker that has claimed job 1, and yields because that has woken the other worker.
    fn yielding_with_a_job(queue: Queue, seed: u64) -> Self {
        let mut service = Self::new(queue, 2, seed);
        let Queue { jobs, world } = &service.queue;
        jobs.push(1, 0).unwrap();
        jobs.push_with(2, 0, PushOptions::new().delay(TICK)).unwrap();
        // Without a sweep, the claim is the first to find that the delay has passed.
        world.clock.advance(2 * TICK);
        service.executor.tasks.iter_mut().find(|task| task.is_woken()).unwrap().run();
        assert!(service.starts().is_empty() && !service.queue.world.is_free(1));
        service
    }

    fn starts(&self) -> Vec<bool> {
        self.starts.try_iter().collect()
    }
}

#[test]
fn no_backlog_costs_an_attempt_while_the_pool_grows() {
    const JOBS: usize = 1_500;
    for backlog in [4 * TERM, 2 * YIELD_LIMIT] {
        let mut service = Service::new(Queue::of_leases(), 2_000, 0);
        service.queue = service.queue.filled(JOBS as u64);
        for _ in 0..20 {
            service.executor.round();
            service.queue.world.pass(backlog);
        }
        assert_eq!(service.queue.jobs.metrics().retries, 0);
        assert_eq!(service.starts(), [true; JOBS]);
    }
}

#[test]
fn an_executor_that_blocks_while_the_pool_grows_keeps_only_the_jobs_that_have_started() {
    let mut service = Service::new(Queue::of_leases(), 500, 0);
    service.queue = service.queue.filled(100);
    service.executor.round();
    service.queue.world.pass(RECLAIMED + TICK);
    let metrics = service.queue.jobs.metrics();
    assert_eq!((metrics.claimed, metrics.retries), (service.starts().len() as u64, 0));
}

#[test]
fn a_job_outlasts_the_yield_of_its_worker() {
    for queue in [Queue::of_leases(), Queue::with_timers()] {
        let mut service = Service::yielding_with_a_job(queue, 0);
        service.queue.world.pass(YIELD_LIMIT);
        service.executor.settle();
        assert_eq!(service.starts(), [true; 2]);
        assert_eq!(service.queue.jobs.metrics().retries, 0);
    }
}

/// The seed decides whether the worker or the supervisor finds the loss first.
#[test]
fn a_blocked_executor_loses_the_job_of_a_yielding_worker_and_never_starts_it() {
    for seed in 0..8 {
        for queue in [Queue::of_leases(), Queue::with_timers()] {
            let mut service = Service::yielding_with_a_job(queue, seed);
            service.queue.world.pass(YIELD_LIMIT + 2 * TERM);
            assert!(service.queue.world.is_free(1));
            service.executor.settle();
            assert_eq!(service.starts(), [true; 2], "job 2, and the retry of job 1");
            assert_eq!(service.queue.jobs.metrics().retries, 1);
        }
    }
}

#[test]
fn a_job_that_is_revoked_during_the_yield_goes_back_without_an_attempt() {
    for seed in 0..8 {
        let mut service = Service::yielding_with_a_job(Queue::of_leases(), seed);
        drop(service.queue.world.leases.revoke(1, TERM));
        service.executor.settle();
        assert_eq!(service.starts(), [true; 2]);
        assert_eq!(service.queue.jobs.metrics().retries, 0);
    }
}
