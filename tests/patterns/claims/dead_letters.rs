//! What buried items reserve, and how many stay.

use std::sync::Arc;
use std::time::Duration;

use leasehold::claims::{NextError, PushError, PushOptions};

use super::{Queue, claim};
use crate::support::{TERM, Task};

/// Runs this test in a child process, unless this is one. That hides the line that each burial writes to standard error.
fn has_run_in_a_child() -> bool {
    if support::process::is_child() {
        return false;
    }
    let output = support::process::this_test().output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    true
}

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
    if has_run_in_a_child() {
        return;
    }
    // The backlog is one item.
    for (capacity, kept) in [(None, 10_001), (Some(10), 10_001), (Some(10_002), 10_002)] {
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
fn a_batch_that_ends_during_an_outage_discards_none_of_its_jobs() {
    const JOBS: u64 = 10_300;
    if has_run_in_a_child() {
        return;
    }
    for is_closed in [false, true] {
        let queue = Queue::new();
        let worker = queue.worker("ann");
        for key in 0..JOBS {
            queue.jobs.push_with(key, key, PushOptions::new().failed_attempts(5)).unwrap();
            claim(&worker).retry_in(TERM, "down").unwrap();
        }
        if is_closed {
            queue.jobs.close();
            assert_eq!(worker.next().wait().unwrap_err(), NextError::Closed);
        } else {
            assert_eq!(worker.next().until_empty().wait().unwrap_err(), NextError::Empty);
        }
        let metrics = queue.jobs.metrics();
        assert_eq!((metrics.buried, metrics.discarded), (JOBS, 0));
    }
}

#[test]
fn an_outage_discards_neither_the_backlog_nor_earlier_dead_letters() {
    if has_run_in_a_child() {
        return;
    }
    for backlogs in [&[12_000][..], &[6_000, 6_000]] {
        let queue = Queue::new();
        let worker = queue.worker("ann");
        let mut keys = 0..;
        for &backlog in backlogs {
            for key in keys.by_ref().take(backlog) {
                queue.jobs.push_with(key, key, PushOptions::new().failed_attempts(19)).unwrap();
            }
            (0..backlog).for_each(|_| claim(&worker).retry_in(TERM, "down").unwrap());
        }
        let metrics = queue.jobs.metrics();
        assert_eq!((metrics.buried, metrics.discarded), (12_000, 0));
    }
}

#[test]
fn a_batch_buries_large_groups_in_order() {
    const JOBS: u64 = 3_000;
    if has_run_in_a_child() {
        return;
    }
    let queue = Queue::new();
    let worker = queue.worker("ann");
    for key in 0..JOBS {
        let options = PushOptions::new().group(key % 3).failed_attempts(5);
        queue.jobs.push_with(key, key, options).unwrap();
    }
    (0..3).for_each(|_| claim(&worker).retry_in(TERM, "down").unwrap());
    assert_eq!(worker.next().until_empty().wait().unwrap_err(), NextError::Empty);
    let buried = queue.jobs.buried();
    for group in 0..3 {
        let keys = buried.iter().map(|it| it.key).filter(|key| key % 3 == group);
        assert!(keys.eq((group..JOBS).step_by(3)));
    }
}

#[test]
fn a_batch_keeps_its_place_if_a_long_retry_ends_while_a_claim_expires() {
    let queue = Queue::new();
    let worker = queue.worker("ann");
    queue.jobs.push_with(1, 1, PushOptions::new().failed_attempts(5)).unwrap();
    queue.jobs.push_with(2, 2, PushOptions::new().failed_attempts(19)).unwrap();
    claim(&worker).retry_in(2 * TERM, "failed").unwrap();
    let _hangs = claim(&worker);
    let mut first = Task::waiting(worker.next().until_empty());
    let _second = Task::waiting(worker.next());
    queue.world.jump(3 * TERM);
    assert_eq!(*first.run().unwrap().unwrap().key(), 1);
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
