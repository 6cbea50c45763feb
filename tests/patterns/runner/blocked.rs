//! Deadlines while the executor is blocked, and calls on a job that block in user code.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::thread::{self, ThreadId};
use std::time::Duration;

use leasehold::claims::NextError;
use leasehold::runner::backend::{Backend, BackendClaim, Delivery, Outcome};
use leasehold::runner::{Runner, Running, Summary};
use leasehold::{Cause, Holder, Lease, Reply};

use super::{Executor, GRACE, HEAD_START, Job, LATEST, Work, counts, hang};
use crate::patterns::claims::{Queue, claim};
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::hazards::{OnDrop, PATIENCE, Trap, eventually};
use crate::support::{ALL_TIERS, LIMIT, RECLAIMED, TERM, TICK, Task, World};

/// Starts a runner whose handlers return `Ok` once they are polled again, and returns their jobs.
fn start(runner: Runner<u64, u64>, executor: &mut Executor) -> (Running, Receiver<Job>) {
    let (started, jobs) = channel();
    let running = runner.spawn_tasks(executor.spawner(), move |job: Job| {
        started.send(job.clone()).unwrap();
        Box::pin(async move {
            job.stopping().await;
            Ok(())
        }) as Work
    });
    executor.settle();
    (running.unwrap(), jobs)
}

#[test]
fn a_shutdown_returns_the_jobs_and_replies_without_the_executor() {
    for (tier, grace) in ALL_TIERS.into_iter().zip([GRACE, Duration::ZERO].repeat(2)) {
        let queue = Queue::in_world(World::of(tier)).filled(2);
        let mut executor = Executor::new(0);
        // Two workers stay idle, and must not reserve the jobs that come back.
        let (running, jobs) = start(queue.jobs.runner("ann", TERM).concurrency(4), &mut executor);
        let mut reply = Task::waiting(running.shutdown(grace));

        queue.world.jump(grace);
        assert_eq!(queue.jobs.stats().claimed, 2, "the grace is not cut short");
        queue.world.jump(TICK);
        queue.world.jump(HEAD_START);
        assert_eq!(queue.jobs.stats().ready, 2);
        assert_eq!(jobs.recv().unwrap().renew().unwrap_err().cause, Cause::Released);
        queue.world.jump(LATEST - HEAD_START - TICK);
        assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, 2, 0]);

        executor.settle();
        assert!(executor.tasks.is_empty());
        assert_eq!(queue.jobs.metrics().finished, 0, "a late handler finishes nothing");
        assert_eq!(claim(&queue.worker("bob")).attempt(), 1);
    }
}

#[test]
fn a_handler_that_resumes_after_the_deadline_finishes_nothing() {
    // The seed decides whether the supervisor or a worker resumes first.
    for seed in 0..8 {
        let queue = Queue::with(2);
        let mut executor = Executor::new(seed);
        let runner = queue.jobs.runner("ann", TERM).concurrency(2);
        let (running, _jobs) = start(runner, &mut executor);
        let mut reply = Task::waiting(running.shutdown(GRACE));
        queue.world.jump(GRACE + TICK);
        executor.settle();
        assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, 2, 0], "seed {seed}");
    }
}

#[test]
fn a_handler_that_blocks_across_the_deadline_finishes_nothing() {
    let queue = Queue::with(1);
    let mut executor = Executor::new(0);
    let world = queue.world.clone();
    let running =
        queue.jobs.runner("ann", TERM).spawn_tasks(executor.spawner(), move |job: Job| {
            let world = world.clone();
            Box::pin(async move {
                job.stopping().await;
                world.jump(GRACE + TICK);
                Ok(())
            }) as Work
        });
    executor.settle();
    let mut reply = Task::waiting(running.unwrap().shutdown(GRACE));
    executor.settle();
    assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, 1, 0]);
}

#[test]
fn the_jobs_go_back_although_the_reply_is_dropped() {
    let (queue, mut executor) = (Queue::with(1), Executor::new(0));
    let (running, _jobs) = start(queue.jobs.runner("ann", TERM), &mut executor);
    drop(running.shutdown(GRACE));
    queue.world.jump(GRACE + TICK);
    queue.world.jump(HEAD_START);
    assert_eq!(claim(&queue.worker("bob")).attempt(), 1);
}

#[test]
fn a_job_that_is_reserved_for_a_blocked_worker_goes_back_during_the_grace() {
    let (queue, mut executor) = (Queue::new(), Executor::new(0));
    let (running, _jobs) = start(queue.jobs.runner("ann", TERM), &mut executor);
    queue.jobs.push(1, 1).unwrap();
    assert_eq!(queue.jobs.stats().ready, 0);
    let _reply = running.shutdown(Duration::MAX);
    queue.world.jump(GRACE);
    assert_eq!(claim(&queue.worker("bob")).attempt(), 1);
}

#[test]
fn a_runner_whose_tasks_never_ran_replies_too() {
    let (queue, executor) = (Queue::with(1), Executor::new(0));
    let running = queue.jobs.runner("ann", TERM).spawn_tasks(executor.spawner(), hang).unwrap();
    let mut reply = Task::waiting(running.shutdown(GRACE));
    queue.world.pass(GRACE + TICK);
    queue.world.pass(LATEST - TICK);
    assert_eq!(reply.run(), Some(Ok(Summary::default())));
}

#[test]
fn callbacks_and_destructors_wait_for_the_executor() {
    let (queue, mut executor) = (Queue::with(1), Executor::new(0));
    let (ran, runs) = channel();
    let reported = ran.clone();
    let runner = queue.jobs.runner("ann", TERM).on_failure(move |_| _ = reported.send("report"));
    let (running, jobs) = start(runner, &mut executor);
    let unpublished = OnDrop::new(move || _ = ran.send("destructor"));
    jobs.recv().unwrap().on_finish(|| drop(unpublished));

    // The job is lost before the deadline, so its return fails.
    let mut reply = Task::waiting(running.shutdown(RECLAIMED));
    queue.world.jump(RECLAIMED + TICK);
    queue.world.jump(LATEST);
    assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 1, 0, 0]);
    assert_eq!(runs.try_iter().count(), 0, "the sweeper has run user code");
    executor.settle();
    assert_eq!(Vec::from_iter(runs.try_iter()), ["destructor", "report"]);
}

#[test]
fn a_supervisor_that_blocks_in_a_destructor_delays_no_other_job() {
    let (world, (give, given)) = (World::new(), channel());
    let (runner, ends) = logging_runner(&world, Confirms::AtOnce);
    let (value, trap) = Trap::new();
    let (resume, resumed) = channel::<()>();
    let executor = thread::spawn(move || {
        let mut executor = Executor::new(0);
        let running = runner.concurrency(3).spawn_tasks(executor.spawner(), {
            let value = Mutex::new(Some(value));
            move |job: Job| {
                let value = value.lock().unwrap().take();
                job.on_finish(|| drop(value));
                hang(job)
            }
        });
        executor.settle();
        give.send(running.unwrap()).unwrap();
        _ = resumed.recv();
        executor.settle();
    });
    let mut reply = Task::waiting(given.recv().unwrap().shutdown(GRACE));
    world.jump(GRACE + TICK);
    drop(resume);
    trap.entered();
    world.pass(LATEST);
    assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, 3, 0]);
    assert_eq!(ends.try_iter().count(), 3);
    drop(trap);
    executor.join().unwrap();
}

#[derive(Clone, Copy, PartialEq)]
enum Confirms {
    AtOnce,
    Never,
}

/// A backend that always has a job, and tells on which thread each claim ends, or a pending reply is polled.
struct Logging(Holder<u64>, AtomicU64, Sender<ThreadId>, Confirms);
struct Logged(Lease<u64>, Sender<ThreadId>, Confirms);

fn logging_runner(world: &World, confirms: Confirms) -> (Runner<u64, u64>, Receiver<ThreadId>) {
    let (ended, ends) = channel();
    let backend = Logging(world.holder("ann"), 0.into(), ended, confirms);
    (Runner::new(backend, &world.leases, TERM), ends)
}

impl Backend for Logging {
    type Key = u64;
    type Item = u64;
    type Claim = Logged;

    async fn next(&self, _: bool) -> Result<Delivery<u64, u64, Logged>, NextError> {
        let key = self.1.fetch_add(1, SeqCst);
        let claim = Logged(self.0.acquire(key).await.unwrap(), self.2.clone(), self.3);
        Ok(Delivery::new(key, Arc::new(key), claim))
    }
}

impl BackendClaim for Logged {
    type LeaseKey = u64;

    fn lease(&mut self) -> &mut Lease<u64> {
        &mut self.0
    }

    fn delay_if_lost(&mut self, _: Duration) {}

    fn end(self, outcome: Outcome) -> Reply<Result<(), String>> {
        assert_eq!(outcome, Outcome::Return);
        self.1.send(thread::current().id()).unwrap();
        let Self(_, polled, confirms) = self;
        Reply::new(poll_fn(move |_| {
            if confirms == Confirms::AtOnce {
                return Poll::Ready(Ok(()));
            }
            polled.send(thread::current().id()).unwrap();
            Poll::Pending
        }))
    }
}

/// Such a backend may need the context of its runtime.
#[test]
fn the_sweeper_calls_another_backend_only_if_the_executor_does_not() {
    for is_blocked in [false, true] {
        let (world, mut executor) = (World::new(), Executor::new(0));
        let (runner, ends) = logging_runner(&world, Confirms::AtOnce);
        let (running, _jobs) = start(runner, &mut executor);
        let mut reply = Task::waiting(running.shutdown(GRACE));
        let sweeper = world.clone();
        let sweep = move || sweeper.pass(if is_blocked { GRACE + LATEST } else { GRACE + TICK });
        thread::spawn(sweep).join().unwrap();
        executor.settle();
        assert_eq!(ends.try_recv().unwrap() != thread::current().id(), is_blocked);
        assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, 1, 0]);
    }
}

#[test]
fn the_sweeper_polls_an_unconfirmed_return_only_if_the_executor_does_not() {
    for is_blocked in [false, true] {
        let world = World::new();
        let mut executor = Executor::new(0);
        let (runner, calls) = logging_runner(&world, Confirms::Never);
        let (running, _jobs) = start(runner, &mut executor);
        let mut reply = Task::waiting(running.shutdown(GRACE));
        world.jump(GRACE + TICK);
        executor.settle();
        for _ in 0..LATEST.div_duration_f64(HEAD_START / 2) as u32 {
            let sweeper = world.clone();
            thread::spawn(move || sweeper.jump(HEAD_START / 2)).join().unwrap();
            if !is_blocked {
                executor.settle();
            }
        }
        assert_eq!(calls.try_iter().any(|id| id != thread::current().id()), is_blocked);
        assert_eq!(counts(reply.run().unwrap().unwrap()), [0, 0, 0, 1]);
    }
}

#[test]
fn a_renewal_that_blocks_in_a_waker_stalls_only_that_call() {
    let (queue, (started, starts)) = (Queue::of_leases().filled(2), channel());
    let running =
        queue.jobs.clone().max_attempts(1).runner("ann", TERM).spawn_threads(move |job| {
            let (open, opened) = channel::<()>();
            started.send((job, open)).map(|()| _ = opened.recv())
        });
    let (job, _open) = starts.recv_timeout(PATIENCE).unwrap();
    let (value, trap) = Trap::new();
    let mut ends = queue.world.leases.ends();
    let mut end = pin!(ends.recv_async());
    assert!(end.as_mut().poll(&mut Context::from_waker(&value.into_waker())).is_pending());

    // Without a sweep, the renewal is the first to see the expiry.
    queue.world.clock.advance(LIMIT);
    let late = job.clone();
    let late = thread::spawn(move || late.renew());
    trap.entered();
    let _next = starts.recv_timeout(PATIENCE).expect("the next job starts");

    let others = thread::spawn(move || {
        job.give_back();
        job.on_finish(|| ());
        let waited = pollster::block_on(job.renew_until(pending::<()>()));
        job.renew().is_err() && job.renew_for(TERM).is_err() && waited.is_err()
    });
    eventually("the job's other calls return", || others.is_finished());
    assert!(others.join().unwrap());
    let summary = running.unwrap().shutdown(Duration::ZERO).wait_timeout(PATIENCE).unwrap();
    assert_eq!(counts(summary.unwrap()), [0, 1, 1, 0]);
    drop(trap);
    assert_eq!(late.join().unwrap().unwrap_err().cause, Cause::Expired);
}

/// Default settings, on the real clock.
#[cfg(not(leasehold_tiny))]
mod on_tokio {
    use leasehold::claims::Claims;
    use leasehold::{Leases, Pool};
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::support::hazards::resolve;

    const LONG: Duration = Duration::from_secs(3600);
    const SHORT: Duration = Duration::from_millis(50);

    fn runtime(threads: usize) -> Runtime {
        Builder::new_multi_thread().worker_threads(threads).build().unwrap()
    }

    #[test]
    fn a_shutdown_replies_while_handlers_block_every_thread() {
        for threads in [1, 2] {
            let (runtime, jobs) = (runtime(threads), Claims::<u64, u64>::default());
            let (executor, (started, starts)) = (runtime.handle().clone(), channel());
            let runner = jobs.runner("ann", LONG).concurrency(4);
            let running = runner.spawn_tasks(
                move |task| executor.spawn(task),
                move |_| {
                    let (open, opened) = channel::<()>();
                    started.send(open).unwrap();
                    _ = opened.recv();
                    Box::pin(async { Ok(()) }) as Work
                },
            );
            let blocked = Vec::from_iter((0..threads as u64).map(|key| {
                jobs.push(key, key).unwrap();
                starts.recv_timeout(PATIENCE).unwrap()
            }));
            jobs.push(9, 9).unwrap();

            let summary = resolve(running.unwrap().shutdown(SHORT)).unwrap();
            assert_eq!(counts(summary), [0, 0, threads as u64, 0]);
            assert_eq!(jobs.stats().ready, threads + 1);
            drop((blocked, runtime));
            assert_eq!((jobs.metrics().finished, jobs.metrics().retries), (0, 0));
        }
    }

    #[test]
    fn a_pool_and_leases_that_are_revoked_shut_down_while_their_task_is_blocked() {
        let (runtime, leases) = (runtime(1), Leases::<u64>::default());
        let pool = Pool::builder(1, LONG).clock_of(&leases).build().unwrap();
        let (holder, own_pool) = (leases.holder("ann", LONG), pool.clone());
        let (in_task, task) = Trap::new();
        let (in_closure, closure) = Trap::new();
        runtime.spawn(async move {
            let mut lease = holder.acquire(1).await.unwrap();
            let run = own_pool.run(|_| drop(in_closure));
            let block = async move { drop(in_task) };
            _ = tokio::join!(biased; run, lease.renew_until(pending::<()>()), block);
        });
        task.entered();
        closure.entered();

        resolve(pool.shutdown(SHORT));
        let closed = leases.close();
        leases.revoke_all(SHORT);
        assert_eq!(resolve(closed), Ok(()));
    }

    #[test]
    fn a_drain_replies_once_the_claims_of_a_blocked_executor_have_expired() {
        let (runtime, jobs) = (runtime(1), Claims::<u64, u64>::default());
        let (worker, (value, trap)) = (jobs.worker("ann", 4 * SHORT), Trap::new());
        jobs.push(1, 1).unwrap();
        runtime.spawn(async move {
            let mut job = worker.next().await.unwrap();
            let block = async move { drop(value) };
            _ = tokio::join!(biased; job.renew_until(pending::<()>()), worker.next(), block);
        });
        trap.entered();
        // This one is reserved for the request that cannot run.
        jobs.push(2, 2).unwrap();
        assert_eq!(resolve(jobs.drain()).len(), 2);
    }
}
