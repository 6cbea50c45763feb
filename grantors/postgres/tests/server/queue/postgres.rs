//! The shared scenarios on PostgreSQL, and where it differs.

use std::time::Duration;

use leasehold::Reply;
use leasehold_postgres::claims::{PushOptions, QueueError};

use crate::support::{DEADLINE, LONG, server};

#[path = "scenarios.rs"]
#[allow(clippy::duplicate_mod, reason = "the same source has to compile and pass on both queues")]
mod scenarios;

type Claims = leasehold_postgres::claims::Claims<u32>;

/// Returns an empty queue, and the options that give an item so many attempts.
fn open(attempts: u32) -> (Claims, PushOptions) {
    let jobs = server().connect(LONG).name_space(format!("scenario {}", fastrand::u64(..)));
    (jobs.claims().wait().unwrap().json(), PushOptions::new().max_attempts(attempts))
}

/// Returns an empty queue whose items have the default attempts, unless their options set a limit.
fn open_default() -> Claims {
    open(1).0
}

fn reply<T>(reply: Reply<T>) -> T {
    reply.wait()
}

fn query<T>(reply: Reply<Result<T, QueueError>>) -> T {
    reply.wait().unwrap()
}

/// The queue in memory discards the job.
#[test]
fn a_removal_does_not_cancel_a_periodic_run_that_is_given_back() {
    let jobs = open_default();
    let me = jobs.worker("ann", LONG);
    let next = || me.next().timeout(DEADLINE).wait().unwrap();
    reply(jobs.push("1", 1)).unwrap();
    reply(next().repeat_in(Duration::ZERO)).unwrap();
    let job = next();
    assert!(query(jobs.remove("1")).is_none());
    drop(job);
    reply(next().retry_in(Duration::ZERO, "down")).unwrap();
    let metrics = query(jobs.metrics());
    assert_eq!((metrics.ready + metrics.claimed + metrics.delayed, metrics.buried), (0, 0));
}
