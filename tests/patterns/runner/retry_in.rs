//! A handler chooses the delay of its retry.

use std::error::Error;
use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use leasehold::claims::PushOptions;
use leasehold::runner::{Permanent, RetryIn, Runner};

use super::{Boxed, Job, Service, Work, fail, hang};
use crate::patterns::claims::Queue;
use crate::support::hazards::eventually;
use crate::support::keys::planned_panic;
use crate::support::schedules::sized;
use crate::support::{LIMIT, TERM, TICK};

/// The shortest delay of the default backoff.
const SHORTEST_BACKOFF: Duration = Duration::from_secs(1);
/// The longest first delay of the default backoff.
const FIRST_BACKOFF: Duration = Duration::from_millis(1_500);
/// Beyond the limit of the default backoff.
const DAY: Duration = Duration::from_secs(86_400);

type Handler = fn(Job) -> Work;

fn retry_in(delay: Duration) -> Work {
    Box::pin(ready(Err(RetryIn::new(delay, "rate limited").into())))
}

#[test]
fn a_batch_that_obeys_a_rate_limit_finishes_every_job() {
    const PER_SECOND: u64 = 10;
    const SECOND: Duration = Duration::from_secs(1);
    let jobs = sized(200, 1_000);
    let quota = Arc::new(AtomicU64::new(0));
    let server = quota.clone();
    let mut batch = Service::start(Queue::with(jobs), Runner::until_empty, move |_| {
        match server.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)) {
            Ok(_) => Box::pin(ready(Ok(()))),
            Err(_) => retry_in(SECOND),
        }
    });
    // At first the server accepts nothing.
    (0..6).for_each(|_| assert_eq!(batch.after(SECOND)[2], 0));
    for seconds in 1..=jobs / PER_SECOND {
        quota.store(PER_SECOND, SeqCst);
        let [finished, _, buried] = batch.after(SECOND);
        assert_eq!((finished, buried), (seconds * PER_SECOND, 0));
    }
    assert!(batch.has_stopped());
}

#[test]
fn with_a_limit_each_attempt_counts_and_comes_exactly_after_the_delay() {
    const JOBS: u64 = 200;
    for delay in [TICK, DAY] {
        let queue = Queue::with(JOBS);
        _ = queue.jobs.clone().max_attempts(5);
        let mut service = Service::start(queue, |it| it, move |_| retry_in(delay));
        for attempts in 1..5 {
            assert_eq!(service.after(delay - TICK), [0, attempts * JOBS, 0]);
            let [_, retries, buried] = service.after(TICK);
            assert_eq!(retries + buried, (attempts + 1) * JOBS);
        }
        assert_eq!(service.after(delay), [0, 4 * JOBS, JOBS]);
        let dead = &service.queue.jobs.buried()[0];
        assert_eq!((dead.attempts, dead.last_error.as_deref()), (5, Some("rate limited")));
    }
}

#[test]
fn a_delay_counts_only_for_its_attempt() {
    let mut service = Service::new(1, |job| {
        if job.last_error().is_some() {
            return fail(job);
        }
        retry_in(DAY)
    });
    assert_eq!(service.after(DAY - TICK), [0, 1, 0]);
    assert_eq!(service.after(TICK), [0, 2, 0]);
    // The backoff has not doubled meanwhile.
    assert_eq!(service.after(FIRST_BACKOFF), [0, 3, 0]);
}

#[test]
fn only_the_error_that_the_handler_returns_counts() {
    fn returning(error: impl Into<Boxed>) -> Work {
        Box::pin(ready(Err(error.into())))
    }
    let give_back: Handler = |job| {
        job.give_back();
        retry_in(DAY)
    };
    let cases: [(&str, Handler, [u64; 3]); 10] = [
        ("succeeds", |_| Box::pin(ready(Ok(()))), [1, 0, 0]),
        ("fails", fail, [1, 1, 0]),
        ("panics", |_| planned_panic(), [1, 1, 0]),
        ("hangs", hang, [1, 1, 0]),
        ("gives back", give_back, [0, 0, 0]),
        ("delays", |_| retry_in(DAY), [0, 1, 0]),
        ("delays twice", |_| returning(RetryIn::new(TICK, RetryIn::new(DAY, "no"))), [1, 1, 0]),
        ("gives up", |_| returning(Permanent::new("gone")), [0, 0, 1]),
        ("delays that", |_| returning(RetryIn::new(DAY, Permanent::new("gone"))), [0, 0, 1]),
        ("wraps a delay", |_| returning(Permanent::new(RetryIn::new(DAY, "gone"))), [0, 0, 1]),
    ];
    for (name, rest, expected) in cases {
        let mut service = Service::new(1, move |job| {
            if job.last_error().is_some() {
                return Box::pin(ready(Ok(())));
            }
            // Displaying an error, as a log does, changes nothing either.
            assert_eq!(RetryIn::new(DAY, "discarded").to_string(), "discarded");
            assert_eq!(Permanent::new("discarded").to_string(), "discarded");
            rest(job)
        });
        service.after(LIMIT);
        assert_eq!(service.after(FIRST_BACKOFF), expected, "a handler that {name}");
    }
}

#[test]
fn extreme_delays_lose_no_job() {
    let mut service = Service::new(2, |job| match job.item() {
        1 => retry_in(Duration::ZERO),
        _ => retry_in(Duration::MAX),
    });
    // Zero uses an attempt, and waits for the backoff.
    assert_eq!(service.after(Duration::ZERO), [0, 2, 0]);
    assert_eq!(service.after(SHORTEST_BACKOFF - TICK), [0, 2, 0]);
    assert_eq!(service.after(FIRST_BACKOFF - SHORTEST_BACKOFF + TICK), [0, 3, 0]);
    assert_eq!(service.during(1_000 * DAY), [0, 20, 1]);
    assert_eq!(service.queue.jobs.stats().delayed, 1);

    service.queue.jobs.push_with(2, 1, PushOptions::new().rerun()).unwrap();
    assert_eq!(service.during(DAY), [0, 39, 2]);
}

#[test]
fn a_thread_chooses_its_delay() {
    let queue = Queue::with(1);
    let runner = queue.jobs.runner("ann", TERM).on_failure(|_| ());
    let running = runner.spawn_threads(|_: Job| Err(RetryIn::new(DAY, "rate limited")));
    eventually("the attempt fails", || queue.jobs.metrics().retries == 1);
    assert_eq!(running.unwrap().shutdown(TERM).wait().unwrap().failed, 1);

    queue.world.jump(DAY - TICK);
    assert_eq!(queue.jobs.stats().ready, 0);
    queue.world.jump(TICK);
    assert_eq!(queue.jobs.stats().ready, 1);
}

#[test]
fn an_error_is_cut_at_64_kib_and_its_cause_still_chooses_the_retry() {
    let mut service = Service::new(2, |job| {
        let text = "€".repeat(1 << 20);
        match job.item() {
            1 => Box::pin(ready(Err(with_source(text, Permanent::new("gone"))))),
            _ => std::panic::resume_unwind(Box::new(text)),
        }
    });
    assert_eq!(service.after(Duration::ZERO), [0, 1, 1]);
    let jobs = &service.queue.jobs;
    for job in [jobs.buried().remove(0), jobs.drain().wait().remove(0)] {
        let stored = job.last_error.unwrap().len();
        assert!((65_534..=65_536).contains(&stored), "{stored} bytes");
    }
}

/// Returns an error with this text and this source.
fn with_source(text: String, source: Permanent) -> Boxed {
    #[derive(Debug)]
    struct Outer(String, Permanent);

    impl fmt::Display for Outer {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(&self.0)
        }
    }

    impl Error for Outer {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            Some(&self.1)
        }
    }

    Box::new(Outer(text, source))
}
