//! Saving a queue's items, and pushing them again.

use std::time::Duration;

use leasehold::claims::{NextError, PushOptions};

use super::{Queue, claim, ready};
use crate::support::{TERM, TICK, Task};

const MONTH: Duration = Duration::from_secs(30 * 86_400);

/// Returns a new queue with the drained items of `queue`.
fn restart(queue: &Queue) -> Queue {
    let restarted = Queue::new();
    for job in queue.jobs.drain().wait() {
        let options = PushOptions::new().delay(job.delay).priority(job.priority);
        restarted
            .jobs
            .push_with(job.key, *job.item, options.failed_attempts(job.attempts))
            .unwrap();
    }
    restarted
}

#[test]
fn delays_priorities_and_attempts_survive_restarts() {
    let queue = Queue::with(1);
    claim(&queue.worker("ann")).retry_in(2 * TERM, "failed").unwrap();
    queue.jobs.push_with(2, 2, PushOptions::new().delay(MONTH)).unwrap();
    queue.jobs.push_with(3, 3, PushOptions::new().priority(5)).unwrap();
    queue.world.jump(TERM);

    let queue = restart(&restart(&queue));
    let worker = queue.worker("ann");
    queue.jobs.push_with(4, 4, PushOptions::new().priority(4)).unwrap();
    assert_eq!(ready(&worker), [3, 4]);
    (0..2).for_each(|_| claim(&worker).finish().unwrap());

    queue.world.jump(TERM);
    let retry = claim(&worker);
    assert_eq!((*retry.key(), retry.attempt()), (1, 2));
    retry.finish().unwrap();

    queue.world.jump(MONTH - 2 * TERM - TICK);
    assert_eq!(queue.jobs.stats().ready, 0);
    queue.world.jump(TICK);
    assert_eq!(ready(&worker), [2]);
}

#[test]
fn a_periodic_job_that_runs_between_close_and_drain_is_saved() {
    let queue = Queue::with(1);
    let worker = queue.worker("ann");
    queue.jobs.close();
    claim(&worker).repeat_in(MONTH).unwrap();
    assert_eq!(worker.next().wait().unwrap_err(), NextError::Closed);

    queue.world.jump(TERM);
    let saved = queue.jobs.drain().wait();
    assert_eq!(Vec::from_iter(saved.iter().map(|job| (job.key, job.delay))), [(1, MONTH - TERM)]);
}

#[test]
fn a_periodic_job_that_is_removed_between_close_and_drain_is_not_saved() {
    let queue = Queue::with(1);
    queue.jobs.close();
    claim(&queue.worker("ann")).repeat_in(MONTH).unwrap();
    assert!(queue.jobs.remove(1).is_some());
    assert!(queue.jobs.drain().wait().is_empty());
}

#[test]
fn a_repeat_during_a_drain_is_saved_with_all_its_attempts() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().failed_attempts(3)).unwrap();
    let job = claim(&queue.worker("ann"));
    let mut saved = Task::waiting(queue.jobs.drain());
    job.repeat_in(MONTH).unwrap();
    let saved = saved.run().unwrap();
    assert_eq!((saved[0].delay, saved[0].attempts), (MONTH, 0));
}
