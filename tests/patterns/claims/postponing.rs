//! Claims that end without using an attempt, and the ages of their items.

use std::time::Duration;

use leasehold::claims::{NextError, PushOptions};

use super::{Queue, claim, ready, try_claim};
use crate::support::{TERM, TICK};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_postponement_uses_no_attempt_and_keeps_a_batch_waiting() {
    let queue = Queue::new();
    let ann = queue.worker("ann");
    queue.jobs.push_with(1, 1, PushOptions::new().failed_attempts(19)).unwrap();
    for _ in 0..100 {
        claim(&ann).postpone(TERM, "no permit").unwrap();
        queue.world.jump(TERM - TICK);
        let early = ann.next().until_empty().timeout(Duration::ZERO).wait();
        assert_eq!(early.unwrap_err(), NextError::TimedOut);
        queue.world.jump(TICK);
    }
    let job = claim(&ann);
    assert_eq!((job.attempt(), job.last_error()), (20, Some("no permit")));
}

#[test]
fn a_postponement_counts_without_a_delay_or_with_a_limit() {
    for (delay, limit) in [(Duration::ZERO, None), (TERM, Some(20))] {
        let queue = Queue::with(1);
        _ = limit.map(|limit| queue.jobs.clone().max_attempts(limit));
        while let Ok(job) = try_claim(&queue.worker("ann")) {
            job.postpone(delay, "no permit").unwrap();
            queue.world.jump(delay);
        }
        assert_eq!(queue.jobs.buried()[0].attempts, 20);
    }
}

#[test]
fn a_dropped_item_keeps_its_age() {
    let queue = Queue::with(1);
    let ann = queue.worker("ann");
    for seconds in 0..600 {
        drop(claim(&ann));
        assert_eq!(queue.jobs.stats().oldest, Some(seconds * SECOND));
        queue.world.jump(SECOND);
    }
    claim(&ann).finish().unwrap();
    assert_eq!(queue.jobs.stats().oldest, None);
}

#[test]
fn a_postponed_item_keeps_its_age_behind_newer_ones() {
    let queue = Queue::with(1);
    queue.world.jump(TERM);
    claim(&queue.worker("ann")).postpone(SECOND, "no permit").unwrap();
    queue.jobs.push(2, 2).unwrap();
    queue.world.jump(SECOND);
    assert_eq!(ready(&queue.worker("ann")), [2, 1]);
    assert_eq!(queue.jobs.stats().oldest, Some(TERM + SECOND));
    queue.jobs.remove(1).unwrap();
    assert_eq!(queue.jobs.stats().oldest, Some(SECOND));
}

#[test]
fn a_drain_returns_the_rest_of_a_postponement() {
    let queue = Queue::with(1);
    claim(&queue.worker("ann")).postpone(TERM, "no permit").unwrap();
    queue.world.jump(SECOND);
    let saved = queue.jobs.drain().wait().remove(0);
    assert_eq!((saved.attempts, saved.delay), (0, TERM - SECOND));
    assert_eq!(queue.jobs.stats(), Default::default());
}
