//! Periodic jobs.

use std::future::ready;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use leasehold::claims::{PushError, PushOptions, Unfinished};
use leasehold::runner::{Permanent, RetryIn};

use super::{Executor, Job, Service, Work, counts, fail, hang};
use crate::patterns::claims::{Queue, claim};
use crate::support::channel::channel;
use crate::support::keys::planned_panic;
use crate::support::{TERM, TICK, Task};

const SECOND: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_secs(600);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

type Handler = fn(Job) -> Work;

/// Starts a periodic job, whose runs end in `failure` until the returned flag is cleared.
fn in_outage(queue: Queue, period: Duration, failure: Handler) -> (Service, Arc<AtomicBool>) {
    let is_down = Arc::new(AtomicBool::new(true));
    let seen = is_down.clone();
    let handler = move |job: Job| {
        job.repeat_in(period);
        if seen.load(SeqCst) { failure(job) } else { Box::pin(ready(Ok(()))) }
    };
    (Service::start(queue, |it| it, handler), is_down)
}

/// Drops the queue's last handle, and leaves the service with one of another queue.
fn drop_handle(service: &mut Service) {
    service.queue.jobs = Queue::new().jobs;
}

fn repeat(job: Job) -> Work {
    job.repeat_in(PERIOD);
    Box::pin(ready(Ok(())))
}

fn throttled(_: Job) -> Work {
    Box::pin(ready(Err(RetryIn::new(HOUR, "later").into())))
}

#[test]
fn an_update_during_a_run_takes_the_place_of_its_repeat() {
    let (queue, (publish, published)) = (Queue::with(1), channel());
    let jobs = queue.jobs.clone();
    let handler = move |job: Job| {
        let (item, publish) = (*job.item(), publish.clone());
        if item == 1 {
            jobs.push_with(1, 2, PushOptions::new().rerun()).unwrap();
        }
        job.on_finish(move || publish.send(item).unwrap());
        repeat(job)
    };
    let mut service = Service::start(queue, |it| it, handler);
    assert_eq!(service.after(PERIOD - TICK), [2, 0, 0]);
    assert_eq!(service.after(TICK), [3, 0, 0]);
    assert_eq!(published.try_iter().collect::<Vec<_>>(), [1, 2, 2]);
    assert_eq!(service.queue.jobs.remove(1).as_deref(), Some(&2));
}

#[test]
fn a_failure_is_retried_and_each_repeat_has_all_attempts() {
    let queue = Queue::with(1);
    _ = queue.jobs.clone().max_attempts(2);
    let handler = |job: Job| {
        job.repeat_in(PERIOD);
        if job.last_error().is_none() { fail(job) } else { repeat(job) }
    };
    let mut service = Service::start(queue, |it| it, handler);
    for runs in 1..4 {
        assert_eq!(service.after(PERIOD / 100), [runs, runs, 0]);
        assert_eq!(service.after(PERIOD), [runs, runs + 1, 0]);
    }
}

#[test]
fn closing_a_queue_between_two_runs_leaves_the_next_to_a_drain() {
    let mut service = Service::new(1, repeat);
    service.queue.jobs.close();
    assert_eq!(service.after(Duration::ZERO), [1, 0, 0]);
    assert!(service.has_stopped());
    let saved = service.queue.jobs.drain().wait();
    assert_eq!(Vec::from_iter(saved.iter().map(|it| (it.key, it.delay))), [(1, PERIOD)]);
}

/// Asserts that the runner stops after one failed run, and returns the job that a drain saves.
#[track_caller]
fn saved_after_one_run(mut service: Service) -> Unfinished<u64, u64> {
    assert_eq!(service.after(Duration::ZERO), [0, 1, 0]);
    assert!(service.has_stopped());
    let [saved] = service.queue.jobs.drain().wait().try_into().unwrap();
    saved
}

#[test]
fn closing_a_queue_during_a_run_leaves_its_retry_to_a_drain() {
    let cases: [(Handler, u32, RangeInclusive<Duration>); 3] = [
        (throttled, 0, HOUR..=HOUR),
        (fail, 1, SECOND..=2 * SECOND),
        (|_| planned_panic(), 1, SECOND..=2 * SECOND),
    ];
    for (failure, attempts, delays) in cases {
        let queue = Queue::with(1);
        let jobs = queue.jobs.clone();
        let handler = move |job: Job| {
            job.repeat_in(PERIOD);
            jobs.close();
            failure(job)
        };
        let saved = saved_after_one_run(Service::start(queue, |it| it, handler));
        assert_eq!(saved.attempts, attempts);
        assert!(delays.contains(&saved.delay), "{:?}", saved.delay);
    }
}

#[test]
fn a_periodic_job_that_hangs_in_a_closed_queue_is_left_to_a_drain() {
    let (mut service, _) = in_outage(Queue::with(1), PERIOD, hang);
    service.queue.jobs.close();
    service.after(2 * TERM);
    assert_eq!(saved_after_one_run(service).attempts, 1);
}

#[test]
fn closing_a_queue_does_not_wait_for_the_retry_of_a_periodic_job() {
    for (failure, attempts) in [(throttled as Handler, 0), (fail, 1)] {
        let (service, _) = in_outage(Queue::with(1), PERIOD, failure);
        service.queue.jobs.close();
        assert_eq!(saved_after_one_run(service).attempts, attempts);
    }
}

#[test]
fn a_drain_keeps_the_retry_of_a_periodic_job_ahead_of_its_group() {
    let queue = Queue::new();
    let worker = queue.worker("ann");
    let options = PushOptions::new().group("account");
    queue.jobs.push_with(1, 1, options).unwrap();
    claim(&worker).repeat_in(Duration::ZERO).unwrap();
    queue.jobs.push_with(2, 2, options).unwrap();

    let run = claim(&worker);
    let drained = queue.jobs.drain();
    run.retry_in(SECOND, "failed").unwrap();
    assert_eq!(Vec::from_iter(drained.wait().iter().map(|it| it.key)), [1, 2]);
}

#[test]
fn a_periodic_job_whose_claim_is_dropped_stops_after_remove_or_close() {
    for is_closed in [false, true] {
        let queue = Queue::with(1);
        let worker = queue.worker("ann");
        claim(&worker).repeat_in(Duration::ZERO).unwrap();
        let run = claim(&worker);
        if is_closed {
            queue.jobs.close();
        } else {
            assert_eq!(queue.jobs.remove(1), None);
        }
        drop(run);
        assert_eq!(queue.jobs.stats(), Default::default());
        assert_eq!(queue.jobs.drain().wait().len(), usize::from(is_closed));
    }
}

#[test]
fn a_shutdown_does_not_bring_a_removed_periodic_job_back() {
    let queue = Queue::with(1);
    let mut executor = Executor::new(0);
    let handler = |job: Job| {
        job.repeat_in(PERIOD);
        hang(job)
    };
    let running = queue.jobs.runner("ann", TERM).spawn_tasks(executor.spawner(), handler).unwrap();
    executor.settle();
    assert_eq!(queue.jobs.remove(1), None);

    let mut reply = Task::new(running.shutdown(Duration::ZERO));
    executor.settle();
    reply.poll().unwrap().unwrap();
    assert!(queue.jobs.drain().wait().is_empty());
}

#[test]
fn the_last_run_of_a_removed_job_counts_as_no_retry() {
    for (period, failure) in [(TICK, fail as Handler), (PERIOD, fail), (PERIOD, throttled)] {
        let queue = Queue::with(1);
        let jobs = queue.jobs.clone();
        let handler = move |job: Job| {
            job.repeat_in(period);
            jobs.remove(1);
            failure(job)
        };
        let mut service = Service::start(queue, |it| it, handler);
        assert_eq!(service.after(Duration::ZERO), [0, 0, 0]);
        assert_eq!(service.queue.jobs.stats(), Default::default());
    }
}

#[test]
fn a_periodic_job_outlasts_an_outage() {
    let failures: [Handler; 4] = [
        fail,
        hang,
        |_| planned_panic(),
        |_| Box::pin(ready(Err(RetryIn::new(Duration::ZERO, "at once").into()))),
    ];
    for failure in failures {
        for period in [PERIOD, DAY] {
            let (mut service, is_down) = in_outage(Queue::with(1), period, failure);
            assert!(matches!(service.during(12 * HOUR), [0, 20..2_000, 0]));
            is_down.store(false, SeqCst);
            assert!(matches!(service.during(period * 5 / 4), [1..=2, _, 0]));
        }
    }
}

#[test]
fn a_failing_job_waits_no_longer_than_its_period_and_does_not_spin() {
    for (period, runs) in [(10 * SECOND, 60..=150), (Duration::ZERO, 600..=601)] {
        let (mut service, _) = in_outage(Queue::with(1), period, fail);
        let [finished, failed, buried] = service.during(600 * SECOND);
        assert!((finished, buried) == (0, 0) && runs.contains(&failed), "{failed} runs");
        assert!(service.queue.jobs.drain().wait()[0].delay <= period.max(SECOND));
    }
}

#[test]
fn a_run_that_is_given_up_counts_as_failed_and_publishes_nothing() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().failed_attempts(19)).unwrap();
    let (publish, published) = channel();
    let handler = move |job: Job| {
        let publish = publish.clone();
        job.repeat_in(SECOND);
        job.repeat_in(DAY);
        job.on_finish(move || publish.send(()).unwrap());
        fail(job)
    };
    let mut service = Service::start(queue, |it| it, handler);
    service.queue.jobs.close();
    assert_eq!(service.after(Duration::ZERO), [0, 1, 0]);
    assert_eq!(counts(service.running.poll().unwrap().unwrap()), [0, 1, 0, 0]);
    assert_eq!(published.try_iter().count(), 0);
    let next = service.queue.jobs.drain().wait().remove(0);
    assert_eq!((next.attempts, next.delay, next.last_error.as_deref()), (0, DAY, Some("failed")));
}

#[test]
fn a_limit_or_a_permanent_error_buries_a_periodic_job() {
    for limit in [3, 20, 25] {
        let queue = Queue::with(1);
        _ = queue.jobs.clone().max_attempts(limit);
        let (mut service, _) = in_outage(queue, SECOND, fail);
        assert_eq!(service.during(DAY), [0, u64::from(limit) - 1, 1]);
    }
    let permanent: Handler = |_| Box::pin(ready(Err(Permanent::new("gone").into())));
    assert_eq!(in_outage(Queue::with(1), TICK, permanent).0.after(DAY), [0, 0, 1]);
}

#[test]
fn a_periodic_job_obeys_a_delay_that_is_longer_than_its_period() {
    let (mut service, _) = in_outage(Queue::with(1), TICK, throttled);
    assert_eq!(service.after(HOUR - TICK), [0, 1, 0]);
    assert_eq!(service.after(TICK), [0, 2, 0]);
}

#[test]
fn a_job_that_is_removed_during_a_run_repeats_only_if_it_is_pushed_again() {
    const RERUN: PushOptions = PushOptions::new().rerun();
    type Change = fn(&Queue);
    let remove: Change = |queue| assert_eq!(queue.jobs.remove(1), None);
    let push: Change = |queue| assert_eq!(queue.jobs.push(1, 2), Err(PushError::Exists(2)));
    let rerun: Change = |queue| queue.jobs.push_with(1, 2, RERUN).unwrap();
    let cases: [(&[Change], u64); 4] =
        [(&[remove], 1), (&[rerun, remove], 2), (&[remove, push], 4), (&[remove, rerun], 5)];
    for (changes, expected) in cases {
        let queue = Queue::with(1);
        let first = claim(&queue.worker("ann"));
        changes.iter().for_each(|change| change(&queue));
        first.repeat_in(PERIOD).unwrap();
        let mut service = Service::start(queue, |it| it, repeat);
        assert_eq!(service.during(3 * PERIOD), [expected, 0, 0]);
    }
}

#[test]
fn a_removed_job_is_not_repeated_after_a_failure() {
    // With the first period, a failure gives the run up. With the second, it calls for a retry.
    for period in [TICK, PERIOD] {
        let (mut service, _) = in_outage(Queue::with(1), period, hang);
        assert_eq!(service.queue.jobs.remove(1), None);
        assert_eq!(service.during(10 * TERM), [0, 0, 0]);
        assert_eq!(service.queue.jobs.stats(), Default::default());
    }
}

#[test]
fn a_periodic_job_needs_no_handle_even_if_it_starts_in_an_outage() {
    let (mut service, is_down) = in_outage(Queue::with(1), PERIOD, fail);
    drop_handle(&mut service);
    service.during(PERIOD);
    is_down.store(false, SeqCst);
    service.during(HOUR);
    assert!(!service.has_stopped());

    let (report, runs) = channel();
    let mut service = Service::new(1, move |job| {
        report.send(()).unwrap();
        repeat(job)
    });
    drop_handle(&mut service);
    service.during(10 * PERIOD);
    assert_eq!(runs.try_iter().count(), 11);
}

#[test]
fn without_a_handle_or_a_periodic_job_a_runner_is_a_batch() {
    let mut service = Service::new(1, fail);
    drop_handle(&mut service);
    service.during(60 * SECOND);
    assert!(service.has_stopped());
}
