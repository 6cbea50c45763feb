//! The shared scenarios on PostgreSQL.

use leasehold::Reply;
use leasehold_postgres::claims::{PushOptions, QueueError};

use crate::support::{LONG, server};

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
