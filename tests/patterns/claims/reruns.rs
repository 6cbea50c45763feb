//! What a rerun replaces, and how that is counted.

use leasehold::claims::{Claim, PushOptions};

use super::{Queue, claim};
use crate::support::{RECLAIMED, TERM, TICK};

const RERUN: PushOptions = PushOptions::new().rerun();

#[test]
fn a_failed_attempt_counts_although_a_rerun_replaces_its_item() {
    type End = fn(&Queue, Claim<u64, u64>);
    let cases: [(&str, End, [u64; 3]); 5] = [
        ("fails", |_, job| job.retry_in(TERM, "failed").unwrap(), [0, 1, 0]),
        ("buries", |_, job| job.bury("no use").unwrap(), [0, 1, 0]),
        ("hangs", |queue, _job| queue.world.jump(RECLAIMED + TICK), [0, 1, 0]),
        ("finishes", |_, job| job.finish().unwrap(), [1, 0, 0]),
        ("drops", |_, job| drop(job), [0, 0, 0]),
    ];
    for (name, end, expected) in cases {
        let queue = Queue::with(1);
        let worker = queue.worker("ann");
        let job = claim(&worker);
        queue.jobs.push_with(1, 2, RERUN).unwrap();
        end(&queue, job);

        let metrics = queue.jobs.metrics();
        let totals = [metrics.finished, metrics.retries, metrics.dead_letters];
        assert_eq!(totals, expected, "a worker that {name}");
        let next = claim(&worker);
        assert_eq!((*next.item(), next.attempt()), (2, 1));
    }
}

#[test]
fn removing_a_claimed_key_leaves_its_rerun() {
    let queue = Queue::with(1);
    let worker = queue.worker("ann");
    let job = claim(&worker);
    queue.jobs.push_with(1, 2, RERUN).unwrap();
    assert_eq!(queue.jobs.remove(1), None);
    job.finish().unwrap();
    assert_eq!(*claim(&worker).item(), 2);
}
