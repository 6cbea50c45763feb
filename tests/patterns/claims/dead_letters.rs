//! What buried items reserve, and how many stay.

use std::sync::Arc;
use std::time::Duration;

use leasehold::claims::{NextError, PushError, PushOptions};

use super::{Queue, claim};
use crate::support::TERM;

#[test]
fn a_push_to_a_buried_key_has_an_error_of_its_own() {
    let queue = Queue::with(2);
    claim(&queue.worker("ann")).bury("no use").unwrap();
    assert_eq!(queue.jobs.push(1, 7), Err(PushError::Buried(7)));
    assert_eq!(queue.jobs.push_waiting(1, 7).wait(), Err(PushError::Buried(7)));
    assert_eq!(queue.jobs.push(2, 7), Err(PushError::Exists(7)));
    queue.jobs.push_with(1, 7, PushOptions::new().rerun()).unwrap();
    assert_eq!(queue.jobs.stats().buried, 0);
}

#[test]
fn only_the_newest_dead_letters_stay() {
    // Each burial writes a line to standard error.
    if !support::process::is_child() {
        let output = support::process::this_test().output().unwrap();
        return assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
    for (capacity, kept) in [(None, 10_000), (Some(10), 10_000), (Some(10_002), 10_002)] {
        let queue = Queue::new();
        _ = capacity.map(|items| queue.jobs.clone().max_capacity(items));
        let worker = queue.worker("ann");
        let mut first = None;
        for key in 0..kept + 3 {
            queue.jobs.push(key, key).unwrap();
            let job = claim(&worker);
            first.get_or_insert_with(|| Arc::downgrade(&job.item()));
            job.bury("no use").unwrap();
        }
        let metrics = queue.jobs.metrics();
        assert_eq!((metrics.buried, metrics.discarded, metrics.dead_letters), (kept, 3, kept + 3));
        assert_eq!(queue.jobs.buried_page(None, 1)[0].key, 3);
        assert!(first.unwrap().upgrade().is_none());
        assert_eq!(queue.jobs.push(0, 0), Ok(()));
    }
}

#[test]
fn a_batch_buries_no_item_that_has_left_its_long_retry() {
    type Change = fn(&Queue);
    let changes: [Change; 4] = [
        |queue| queue.jobs.push_with(1, 1, PushOptions::new().rerun().delay(TERM)).unwrap(),
        |queue| _ = queue.jobs.clone().max_attempts(10),
        |queue| {
            queue.jobs.remove(1);
            queue.jobs.push_with(2, 2, PushOptions::new().delay(TERM)).unwrap();
        },
        |queue| {
            queue.world.jump(TERM);
            claim(&queue.worker("ann")).repeat_in(TERM).unwrap();
        },
    ];
    let ask_after = |change: Change| {
        let queue = Queue::new();
        let worker = queue.worker("ann");
        queue.jobs.push_with(1, 1, PushOptions::new().failed_attempts(5)).unwrap();
        claim(&worker).retry_in(TERM, "failed").unwrap();
        change(&queue);
        worker.next().until_empty().timeout(Duration::ZERO).wait().unwrap_err()
    };
    assert_eq!(ask_after(|_| ()), NextError::Empty);
    assert_eq!(changes.map(ask_after), [const { NextError::TimedOut }; 4]);
}
