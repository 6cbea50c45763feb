//! One bad item does not harm the others, and no answer depends on an earlier call.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use leasehold::claims::{PushError, PushOptions};

use crate::patterns::claims::{Jobs, Queue, claim, ready, try_claim};
use crate::support::keys::planned_panic;
use crate::support::{RECLAIMED, TERM, TICK, Task};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn only_the_bad_item_of_a_batch_is_buried() {
    for (attempts, hangs) in [(1, false), (1, true), (5, false), (5, true)] {
        let queue = Queue::with(10);
        let (jobs, ann) = (queue.jobs.clone().max_attempts(attempts), queue.worker("ann"));
        while let Ok(batch) = ann.next_batch(10).until_empty().wait() {
            if batch.iter().all(|job| *job.key() != 1) {
                batch.into_iter().for_each(|job| job.finish().unwrap());
            } else if hangs {
                queue.world.jump(RECLAIMED + TICK);
            } else {
                let _ = catch_unwind(AssertUnwindSafe(|| {
                    let _batch = batch;
                    planned_panic();
                }));
            }
        }
        let buried: Vec<_> = jobs.buried().iter().map(|it| (it.key, it.attempts)).collect();
        assert_eq!((buried, jobs.metrics().finished), (vec![(1, attempts.max(2))], 9));
    }
}

#[test]
fn a_batch_that_keeps_being_dropped_is_split_up() {
    let queue = Queue::with(10);
    let sizes = [(); 5].map(|()| {
        queue.world.jump(TERM);
        queue.worker("ann").next_batch(10).wait().unwrap().len()
    });
    assert_eq!(sizes, [10, 10, 10, 10, 1]);
}

#[test]
fn repeated_drops_back_off_and_let_lower_priorities_run() {
    let queue = Queue::new();
    let ann = queue.worker("ann");
    queue.jobs.push_with(1, 1, PushOptions::new().priority(1)).unwrap();
    (0..4).for_each(|_| drop(claim(&ann)));
    for millis in [10, 20, 40, 80, 160, 320, 640].into_iter().chain([1_000; 300]) {
        queue.world.jump(Duration::from_millis(millis) - TICK);
        queue.jobs.push(2, 2).unwrap();
        claim(&ann).finish().unwrap();
        queue.world.jump(TICK);
        let bad = claim(&ann);
        assert_eq!((*bad.key(), bad.attempt()), (1, 1));
    }
}

#[test]
fn a_task_yields_now_and_then_during_a_backlog() {
    let queue = Queue::with(1_000);
    let ann = queue.worker("ann");
    let mut task = Task::waiting(async {
        while let Ok(job) = ann.next().until_empty().await {
            job.finish().unwrap();
        }
    });
    assert!(queue.jobs.stats().ready > 800);
    assert!((0..10).any(|_| task.run().is_some()), "it wakes itself");
}

#[test]
fn buried_items_can_be_paged_while_they_are_removed() {
    let queue = Queue::with(5);
    while let Ok(job) = try_claim(&queue.worker("ann")) {
        job.bury("invalid").unwrap();
    }
    let mut page = Vec::new();
    for (round, expected) in [&[1, 2][..], &[3, 4], &[5], &[]].into_iter().enumerate() {
        page = queue.jobs.buried_page(page.last(), 2);
        assert_eq!(page.iter().map(|it| it.key).collect::<Vec<_>>(), expected);
        assert_eq!(queue.jobs.remove(2).is_some(), round == 0);
    }
}

#[test]
fn every_query_and_command_sees_an_expired_claim() {
    let checks: [fn(Jobs) -> bool; 9] = [
        |jobs| jobs.buried().len() == 1,
        |jobs| jobs.unbury(1),
        |jobs| jobs.remove(1).is_some(),
        |jobs| jobs.push(2, 2).is_ok(),
        |jobs| jobs.stats().buried == 1,
        |jobs| jobs.metrics().dead_letters == 1,
        |jobs| jobs.max_attempts(5).stats().buried == 1,
        |jobs| format!("{jobs:?}").contains("buried: 1"),
        |jobs| Task::new(jobs.drain()).poll().is_some(),
    ];
    for (number, check) in checks.into_iter().enumerate() {
        for queue in [Queue::with(1), Queue::of_leases().filled(1)] {
            let jobs = queue.jobs.clone().max_attempts(1).max_capacity(1);
            let _hung = claim(&queue.worker("ann"));
            queue.world.clock.advance(HOUR);
            assert!(check(jobs), "check {number}");
        }
    }
}

#[test]
fn age_and_order_count_from_when_an_item_became_ready() {
    let queue = Queue::with(1);
    let ann = queue.worker("ann");
    let _hung = claim(&ann);
    queue.jobs.push_with(2, 2, PushOptions::new().delay(HOUR)).unwrap();
    queue.world.clock.advance(3 * HOUR);
    queue.jobs.push(3, 3).unwrap();
    assert_eq!(queue.jobs.stats().oldest, Some(3 * HOUR - RECLAIMED));
    claim(&ann).finish().unwrap();
    assert_eq!(queue.jobs.stats().oldest, Some(2 * HOUR));
    assert_eq!(ready(&ann), [2, 3]);
}

#[test]
fn the_age_of_a_lost_item_excludes_the_time_that_it_was_renewed() {
    let queue = Queue::with(1);
    let mut job = claim(&queue.worker("ann"));
    for _ in 0..10 {
        queue.world.pass(TERM);
        job.renew().unwrap();
    }
    mem::forget(job);
    queue.world.pass(RECLAIMED + TICK + TERM);
    assert_eq!(queue.jobs.stats().oldest, Some(TERM));
}

#[test]
fn options_are_kept_or_rejected() {
    for queue in [Queue::new(), Queue::of_leases()] {
        for term in [Duration::ZERO, 12 * 24 * HOUR, Duration::MAX] {
            let pushed = queue.jobs.push_with(1, 1_u64, PushOptions::new().term(term));
            assert_eq!(pushed, Err(PushError::InvalidTerm(1)));
        }
        let two_years = 730 * 24 * HOUR;
        queue.jobs.push_with(1, 1, PushOptions::new().delay(two_years)).unwrap();
        queue.jobs.push_with(2, 2, PushOptions::new().delay(Duration::MAX)).unwrap();
        queue.world.clock.advance(two_years - TICK);
        assert_eq!(queue.jobs.stats().ready, 0);
        queue.world.clock.advance(TICK);
        assert_eq!(queue.jobs.stats().ready, 1);
    }
}
