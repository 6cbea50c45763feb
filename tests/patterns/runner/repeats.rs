//! Periodic jobs.

use std::future::ready;
use std::time::Duration;

use leasehold::claims::PushOptions;

use super::{Job, Service, Work, fail};
use crate::patterns::claims::Queue;
use crate::support::TICK;
use crate::support::channel::channel;

const PERIOD: Duration = Duration::from_secs(600);

fn repeat(job: Job) -> Work {
    job.repeat_in(PERIOD);
    Box::pin(ready(Ok(())))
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
fn a_closed_queue_repeats_nothing() {
    let mut service = Service::new(1, repeat);
    service.queue.jobs.close();
    assert_eq!(service.after(PERIOD), [2, 0, 0]);
    assert!(service.has_stopped());
}
