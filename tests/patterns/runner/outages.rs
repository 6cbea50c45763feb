//! How long the default attempts last, in a service and in a batch.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use leasehold::claims::PushOptions;
use leasehold::runner::Runner;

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
        // The job that fails holds up the others.
        let queue = Queue::new();
        for key in 1..=3 {
            queue.jobs.push_with(key, key, PushOptions::new().group("all")).unwrap();
        }
        let mut batch = start(queue, Box::new(|job| fail_if(*job.key() == 1, job)));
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
