//! On a queue with leases of its own, nothing watches a job during its first term. A hang is found no later for that.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::claims::{Claims, PushOptions};
use leasehold::runner::Running;

use super::{Executor, Job, Work, counts};
use crate::patterns::claims::Queue;
use crate::support::channel::{Receiver, channel};
use crate::support::erased::on_clock;
use crate::support::hazards::{OnDrop, PATIENCE};
use crate::support::pausing::{Pausing, has_paused, pause_at};
use crate::support::schedules::{for_seeds, full};
use crate::support::{Flag, LIMIT, RECLAIMED, TERM, TICK, Task};

/// The item of a job whose handler returns at once.
const QUICK: u64 = 0;
/// The item of a job whose handler never returns.
const HUNG: u64 = 1;

/// A runner on tasks that retries nothing.
struct Service {
    queue: Queue,
    executor: Executor,
    /// The jobs that hang.
    started: Receiver<Job>,
    /// The keys of the hung handlers that were dropped.
    cancelled: Receiver<u64>,
    running: Running,
}

impl Service {
    fn new(queue: Queue, concurrency: usize) -> Self {
        let mut executor = Executor::new(0);
        let (start, started) = channel();
        let (cancel, cancelled) = channel();
        let handler = move |job: Job| -> Work {
            if *job.item() == QUICK {
                return Box::pin(async { Ok(()) });
            }
            let key = *job.key();
            let cancel = cancel.clone();
            let witness = OnDrop::new(move || _ = cancel.send(key));
            start.send(job).unwrap();
            Box::pin(async move {
                let _witness = witness;
                pending().await
            })
        };
        let jobs = queue.jobs.clone().max_attempts(1);
        let runner = jobs.runner("ann", TERM).concurrency(concurrency);
        let running = runner.spawn_tasks(executor.spawner(), handler).unwrap();
        executor.settle();
        Self { queue, executor, started, cancelled, running }
    }

    fn run(&mut self, key: u64, item: u64, options: PushOptions) {
        self.queue.jobs.push_with(key, item, options).unwrap();
        self.executor.settle();
    }

    /// Returns the keys of the handlers that the executor cancels now, in ascending order.
    fn cancel(&mut self) -> Vec<u64> {
        self.executor.settle();
        let mut keys: Vec<_> = self.cancelled.try_iter().collect();
        keys.sort_unstable();
        keys
    }

    fn is_any_task_woken(&self) -> bool {
        self.executor.tasks.iter().any(Task::is_woken)
    }
}

#[test]
fn a_hang_is_found_at_the_end_of_its_own_term_whatever_ran_before() {
    for earlier_term in [TERM / 4, TERM, 4 * TERM] {
        for term in [TERM / 4, TERM, 4 * TERM] {
            for gap in [Duration::ZERO, TERM / 8, 8 * TERM] {
                let mut service = Service::new(Queue::new(), 1);
                service.run(1, QUICK, PushOptions::new().term(earlier_term));
                service.queue.world.jump(gap);
                service.run(2, HUNG, PushOptions::new().term(term));

                service.queue.world.pass(term + term / 8 - TICK);
                assert!(!service.is_any_task_woken(), "{earlier_term:?} {term:?} {gap:?}");
                service.queue.world.jump(TICK);
                assert_eq!(service.cancel(), [2], "{earlier_term:?} {term:?} {gap:?}");
            }
        }
    }
}

#[test]
fn one_sweep_finds_a_hang_although_the_timer_was_set_for_an_earlier_job() {
    let mut service = Service::new(Queue::new(), 1);
    service.run(1, QUICK, PushOptions::new());
    service.queue.world.jump(TERM / 2);
    service.run(2, HUNG, PushOptions::new());
    service.queue.world.clock.advance(LIMIT);
    _ = service.queue.world.table.sweep(1_000).unwrap();
    assert_eq!(service.cancel(), [2]);
}

/// Idle workers take turns, so each of these jobs sets the timer of another slot.
#[test]
#[ignore = "slow: it needs its full size"]
fn the_timers_of_a_grown_runner_share_their_sweeps() {
    const JOBS: u64 = 1_500;
    const INTERVAL: Duration = Duration::from_millis(48);
    let mut service = Service::new(Queue::new(), 1_000);
    for key in JOBS..JOBS + 500 {
        service.run(key, HUNG, PushOptions::new());
    }
    service.queue.world.pass(2 * TERM);
    assert_eq!(service.cancel().len(), 500);
    assert!(service.executor.tasks.len() > 1_000);

    let mut sweeps = 0;
    for key in 0..JOBS {
        service.queue.jobs.push(key, QUICK).unwrap();
        service.executor.round();
        let sleep = service.queue.world.leases.sweep();
        sweeps += u64::from(sleep.is_some_and(|sleep| sleep <= INTERVAL));
        service.queue.world.clock.advance(INTERVAL);
    }
    service.executor.settle();
    assert_eq!(service.queue.jobs.metrics().finished, JOBS);
    assert!((1..JOBS / 20).contains(&sweeps), "{sweeps} sweeps");
}

#[test]
fn a_hang_is_found_on_time_wherever_it_starts_between_two_shared_sweeps() {
    for offset in [TICK, TERM / 16, TERM / 8 - TICK] {
        let mut service = Service::new(Queue::new(), 1);
        service.queue.world.jump(offset);
        service.run(1, HUNG, PushOptions::new());
        service.queue.world.pass(LIMIT - TICK);
        assert!(!service.is_any_task_woken(), "{offset:?}");
        service.queue.world.jump(TICK);
        assert_eq!(service.cancel(), [1], "{offset:?}");
    }
}

#[test]
fn any_call_that_finds_the_loss_cancels_the_handler_without_a_sweep() {
    let calls: [fn(&Queue, &Job); 4] = [
        |queue, _| assert_eq!(queue.jobs.stats().buried, 1),
        |_, job| assert!(job.check().is_err()),
        |_, job| assert!(job.renew().is_err()),
        |_, job| assert!(job.is_stopping()),
    ];
    for call in calls {
        let mut service = Service::new(Queue::new(), 1);
        service.run(1, HUNG, PushOptions::new());
        let job = service.started.try_recv().unwrap();
        let mut stopping = Task::waiting(job.stopping());
        service.queue.world.clock.advance(RECLAIMED + TICK);
        call(&service.queue, &job);
        assert_eq!(service.cancel(), [1]);
        assert_eq!(stopping.run(), Some(()));
    }
}

/// tokio would queue that task behind its backlog.
#[test]
fn a_job_that_outlasts_its_first_term_wakes_no_task_until_it_hangs() {
    let mut service = Service::new(Queue::new(), 1);
    service.run(1, HUNG, PushOptions::new());
    let job = service.started.try_recv().unwrap();
    for _ in 0..6 {
        service.queue.world.pass(TERM / 2);
        job.renew().unwrap();
    }
    service.queue.world.pass(LIMIT - TICK);
    assert!(!service.is_any_task_woken());
    service.queue.world.jump(TICK);
    assert_eq!(service.cancel(), [1]);
}

#[test]
fn a_job_that_ends_during_a_sweep_raises_no_alarm() {
    for reading in 0.. {
        let clock = leasehold::clock::ManualClock::new();
        let table = on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap();
        let jobs = Claims::<u64, u64>::from(table.clone());
        jobs.push(1, 1).unwrap();
        let mut executor = Executor::new(0);
        let (start, started) = channel();
        let running = jobs.runner("ann", TERM).spawn_tasks(executor.spawner(), move |job| {
            start.send(job).unwrap();
            // Returns when it is polled again.
            let mut polls = [std::task::Poll::Pending, Ok(()).into()].into_iter();
            Box::pin(std::future::poll_fn(move |_| polls.next().unwrap())) as Work
        });
        let _running = running.unwrap();
        executor.round();
        // The supervisor has just spawned the worker.
        let [supervisor, mut worker] = <[_; 2]>::try_from(executor.tasks).ok().unwrap();
        clock.advance(TERM);
        started.try_recv().unwrap().renew().unwrap();
        clock.advance(LIMIT - TERM);

        let kept = std::rc::Rc::new(std::cell::Cell::new(None));
        let keep = kept.clone();
        pause_at(reading, move || {
            worker.poll();
            keep.set(Some(worker));
        });
        _ = table.sweep(1_000).unwrap();
        if !has_paused() {
            return assert!(reading > 1, "the timer has not fired");
        }
        assert_eq!(jobs.metrics().finished, 1);
        assert!(!supervisor.is_woken() && !kept.take().unwrap().is_woken(), "reading {reading}");
    }
}

#[test]
fn a_shutdown_wakes_a_task_through_its_latest_waker() {
    let mut service = Service::new(Queue::new(), 1);
    service.run(1, HUNG, PushOptions::new());
    let flags = [Flag::new(false), Flag::new(false)];
    for (task, flag) in service.executor.tasks.iter_mut().zip(&flags) {
        task.poll_with(&flag.waker());
    }
    let _reply = service.running.shutdown(Duration::ZERO);
    assert!(flags.iter().all(Flag::is_set));
}

#[test]
fn a_hung_thread_is_replaced_at_the_end_of_its_term_after_a_quick_job() {
    let queue = Queue::new();
    let (start, started) = channel();
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock().unwrap();
    let in_handler = gate.clone();
    let running = queue.jobs.runner("ann", TERM).spawn_threads(move |job: Job| {
        start.send(*job.key()).unwrap();
        if *job.item() == HUNG {
            drop(in_handler.lock());
        }
        Ok::<(), &str>(())
    });
    for (key, item, time) in [(1, QUICK, TERM / 2), (2, HUNG, LIMIT), (3, QUICK, TICK)] {
        queue.jobs.push(key, item).unwrap();
        assert_eq!(started.recv_timeout(PATIENCE).unwrap(), key);
        queue.world.pass(time);
    }
    assert_eq!(counts(running.unwrap().shutdown(TERM).wait().unwrap()), [2, 1, 0, 0]);
    drop(closed);
}

/// Leases that others can revoke are watched from the start, so they are the reference.
#[test]
fn handlers_are_cancelled_when_they_would_be_on_watched_leases() {
    for_seeds(if full() { 2_000 } else { 20 }, |seed| {
        let cancellations = [Queue::new(), Queue::with_timers()].map(|queue| {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut service = Service::new(queue, 3);
            let mut hung: Vec<Job> = Vec::new();
            let mut log = Vec::new();
            for step in 0..200 {
                let time = TERM / 8 * random.u32(1..12);
                let item = random.u64(QUICK..=HUNG);
                match (random.u8(..6), random.choice(&hung)) {
                    (0, _) if hung.len() < 3 => service.run(step, item, PushOptions::new()),
                    (1, _) if hung.len() < 3 => {
                        service.run(step, item, PushOptions::new().term(time));
                    }
                    (2, Some(job)) => assert!(job.renew().is_ok()),
                    (3, Some(job)) => assert!(job.renew_for(time).is_ok()),
                    _ => service.queue.world.pass(time / 3),
                }
                let cancelled = service.cancel();
                hung.extend(service.started.try_iter());
                hung.retain(|job| !cancelled.contains(job.key()));
                log.extend(cancelled.into_iter().map(|key| (step, key)));
            }
            log
        });
        assert!(!cancellations[0].is_empty());
        assert_eq!(cancellations[0], cancellations[1]);
    });
}
