//! How long the default attempts last, in a service and in a batch.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use leasehold::claims::PushOptions;
use leasehold::runner::{Permanent, Runner};

use super::{Job, Service, Work, fail};
use crate::patterns::claims::Queue;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

type Handler = Box<dyn Fn(Job) -> Work + Send + Sync>;

/// Each starts a runner that stops when its work is done.
const BATCHES: [fn(Queue, Handler) -> Service; 2] = [
    |queue, handler| Service::start(queue, Runner::until_empty, handler),
    |queue, handler| {
        queue.jobs.close();
        Service::start(queue, |runner| runner.concurrency(3), handler)
    },
];

fn fail_if(fails: bool, job: Job) -> Work {
    if fails { fail(job) } else { Box::pin(ready(Ok(()))) }
}

/// Returns a queue in which the jobs 0 to 4 are a group.
fn with_group() -> Queue {
    let queue = Queue::new();
    for key in 0..5 {
        queue.jobs.push_with(key, key, PushOptions::new().group("all")).unwrap();
    }
    queue
}

/// Checks that the runner has stopped, and that the whole group is buried because of its first job.
fn assert_group_is_buried(mut service: Service) {
    assert!(service.has_stopped());
    let buried = service.queue.jobs.buried();
    assert_eq!(Vec::from_iter(buried.iter().map(|it| it.key)), [0, 1, 2, 3, 4]);
    assert_eq!(buried[0].last_error.as_deref(), Some("failed"));
    for dead in &buried[1..] {
        let why = "a batch gave up on an earlier item of its group: failed";
        assert_eq!((dead.attempts, dead.last_error.as_deref()), (0, Some(why)));
    }
}

#[test]
fn a_service_retries_for_hours() {
    let mut service = Service::new(1, fail);
    assert_eq!(service.during(5 * HOUR)[2], 0);
    assert_eq!(service.during(5 * HOUR), [0, 19, 1]);
}

#[test]
fn a_batch_survives_an_outage_of_half_a_minute() {
    for start in BATCHES {
        let is_down = Arc::new(AtomicBool::new(true));
        let seen = is_down.clone();
        let mut batch =
            start(Queue::with(20), Box::new(move |job| fail_if(seen.load(SeqCst), job)));
        batch.during(MINUTE / 2);
        is_down.store(false, SeqCst);
        let [finished, _, buried] = batch.during(MINUTE / 2);
        assert_eq!((finished, buried, batch.has_stopped()), (20, 0, true));
    }
}

#[test]
fn a_batch_ends_within_a_minute_although_a_job_always_fails() {
    for start in BATCHES {
        let mut batch = start(Queue::with(3), Box::new(|job| fail_if(*job.key() == 1, job)));
        assert_eq!(batch.during(MINUTE), [2, 6, 1]);
        assert!(batch.has_stopped());
        let dead = &batch.queue.jobs.buried()[0];
        assert_eq!((dead.attempts, dead.last_error.as_deref()), (6, Some("failed")));
    }
}

#[test]
fn a_batch_retries_while_it_has_other_work_or_a_limit_of_its_own() {
    for start in BATCHES {
        let queue = Queue::with(1);
        queue.jobs.push_with(2, 2, PushOptions::new().delay(HOUR)).unwrap();
        let mut batch = start(queue, Box::new(|job| fail_if(*job.key() == 1, job)));
        assert!(matches!(batch.during(HOUR - MINUTE), [0, 10..=19, 0]));
        assert!(matches!(batch.during(2 * MINUTE), [1, _, 1]) && batch.has_stopped());

        let queue = Queue::with(1);
        _ = queue.jobs.clone().max_attempts(10);
        let mut batch = start(queue, Box::new(fail));
        assert_eq!(batch.during(HOUR), [0, 9, 1]);
    }
}

#[test]
fn closing_a_queue_ends_the_long_retries_of_its_service() {
    let mut service = Service::new(1, fail);
    assert_eq!(service.during(HOUR)[2], 0);
    service.queue.jobs.close();
    assert_eq!(service.after(Duration::ZERO)[2], 1);
    assert!(service.has_stopped());
}

#[test]
fn a_batch_gives_up_on_a_group_as_a_whole() {
    for start in BATCHES {
        let mut batch = start(with_group(), Box::new(|job| fail_if(*job.key() == 0, job)));
        assert_eq!(batch.during(MINUTE), [0, 6, 5]);
        assert_group_is_buried(batch);
    }
}

#[test]
fn a_service_that_closes_during_an_outage_keeps_the_order_of_a_group() {
    let mut service = Service::start(with_group(), |it| it, |job| fail_if(*job.key() == 0, job));
    service.during(HOUR);
    service.queue.jobs.close();
    service.after(Duration::ZERO);
    assert_group_is_buried(service);
}

#[test]
fn a_group_continues_after_a_permanent_error() {
    for start in BATCHES {
        let handler = |job: Job| -> Work {
            let result = if *job.key() == 0 { Err(Permanent::new("bad").into()) } else { Ok(()) };
            Box::pin(ready(result))
        };
        assert_eq!(start(with_group(), Box::new(handler)).after(Duration::ZERO), [4, 0, 1]);
    }
}
