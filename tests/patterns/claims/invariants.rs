//! The invariants that are about claims, by their numbers.

use std::cell::Cell;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use leasehold::claims::{Claim, PushOptions};
use leasehold::{Fenced, Lost};

use crate::patterns::claims::{Queue, claim, try_claim};
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task};

type Act = fn(Claim<u64, u64>) -> Result<(), Lost>;

/// All ways in which a worker can end a claim.
const ACTS: [Act; 4] = [
    Claim::finish,
    |job| job.finish_with(|| panic!("a stale worker hands its result on")),
    |job| job.retry_in(TERM, "it failed"),
    |job| job.bury("it never works"),
];

#[test]
fn inv_57_a_stale_worker_changes_nothing() {
    for act in ACTS {
        let queue = Queue::with(1);
        let stale = claim(&queue.worker("slow"));
        queue.world.jump(RECLAIMED + TICK);
        let job = claim(&queue.worker("next"));
        let before = queue.jobs.stats();
        assert!(act(stale).is_err());
        assert_eq!(queue.jobs.stats(), before);
        assert_eq!((job.attempt(), job.check()), (2, Ok(job.token())));
        job.finish().unwrap();
        assert_eq!(queue.jobs.stats(), Default::default());
    }
}

#[test]
fn inv_57_a_result_is_refused_after_the_term_although_no_other_worker_came() {
    for act in ACTS {
        let queue = Queue::with(1);
        let stale = claim(&queue.worker("slow"));
        queue.world.clock.advance(LIMIT);
        assert!(act(stale).is_err());
        assert_eq!(claim(&queue.worker("next")).attempt(), 2);
    }
}

#[test]
fn inv_57_a_claim_on_a_former_item_changes_nothing_for_a_new_one_with_its_key() {
    let queue = Queue::with(1);
    let stale = claim(&queue.worker("slow"));
    queue.world.jump(RECLAIMED + TICK);
    claim(&queue.worker("next")).finish().unwrap();
    queue.jobs.push(1, 2).unwrap();
    let new = claim(&queue.worker("next"));
    assert!(stale.finish().is_err());
    assert_eq!(*new.item(), 2);
    new.finish().unwrap();
}

#[test]
fn inv_57_a_result_is_handed_on_once_while_its_key_is_kept() {
    let queue = Queue::with(1);
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let results = Cell::new(0);
    // The thread hangs while it hands the result on.
    let handed_on = claim(&ann).finish_with(|| {
        queue.world.jump(TERM * 10);
        assert!(try_claim(&bob).is_err());
        assert!(queue.jobs.push(1, 2).is_err());
        assert!(queue.jobs.remove(1).is_none());
        ann.end();
        assert!(try_claim(&bob).is_err());
        results.set(results.get() + 1);
    });
    assert_eq!((handed_on, results.get()), (Ok(()), 1));
    queue.jobs.push(1, 2).unwrap();
}

#[test]
fn inv_58_an_item_is_offered_again_after_each_way_to_lose_a_claim() {
    type Lose = fn(&Queue, Claim<u64, u64>);
    let ways: [Lose; 4] = [
        |_, job| drop(job),
        |_, job| mem::forget(job),
        |_, job| {
            let work = || {
                let _job = job;
                resume_unwind(Box::new("the work fails"))
            };
            assert!(catch_unwind(AssertUnwindSafe(work)).is_err());
        },
        |_, job| job.finish_with(|| resume_unwind(Box::new("the result is lost"))).unwrap(),
    ];
    for lose in ways {
        let queue = Queue::with(1);
        let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
        let job = claim(&ann);
        let mut next = Task::waiting(bob.next());
        let _ = catch_unwind(AssertUnwindSafe(|| lose(&queue, job)));
        queue.world.jump(RECLAIMED + TICK * 2);
        next.run().unwrap().unwrap().finish().unwrap();
    }
}

#[test]
fn inv_58_an_item_that_cannot_be_processed_does_not_starve_the_rest() {
    let fail: [Act; 3] = [
        |job| {
            drop(job);
            Ok(())
        },
        |job| job.retry_in(Duration::ZERO, "it failed"),
        |job| {
            mem::forget(job);
            Ok(())
        },
    ];
    for fail in fail {
        let queue = Queue::with(10);
        let ann = queue.worker("ann");
        let mut finished = 0;
        // Each item once.
        for _ in 0..10 {
            match claim(&ann) {
                job if *job.key() == 1 => fail(job).unwrap(),
                job => {
                    job.finish().unwrap();
                    finished += 1;
                }
            }
            queue.world.jump(RECLAIMED + TICK);
        }
        assert_eq!(finished, 9);
    }
}

#[test]
fn inv_59_an_attempt_is_counted_when_work_was_lost_and_not_when_it_was_given_back() {
    let queue = Queue::with(1);
    let ann = queue.worker("ann");
    for _ in 0..100 {
        assert_eq!(claim(&ann).attempt(), 1);
        queue.world.jump(LIMIT); // Repeated drops back off.
    }
    mem::forget(claim(&ann));
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!(claim(&ann).attempt(), 2);
    // The worker notices itself that its lease is over.
    let job = claim(&ann);
    queue.world.clock.advance(LIMIT);
    drop(job);
    assert_eq!(claim(&ann).attempt(), 3);
}

#[test]
fn inv_60_an_item_that_is_not_taken_in_time_goes_back_to_its_place() {
    let queue = Queue::new();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let hangs = Task::waiting(ann.next());
    queue.jobs.push(1, 1).unwrap();
    queue.jobs.push(2, 2).unwrap();
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!(claim(&bob).key(), &1);
    drop(hangs);
}

#[test]
fn inv_62_a_late_write_of_a_former_worker_is_refused() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new()).unwrap();
    let (slow, result) = (claim(&queue.worker("slow")), Fenced::new(""));
    queue.world.jump(RECLAIMED + TICK);
    let job = claim(&queue.worker("next"));
    result.write(job.token(), |result| *result = "next").unwrap();
    assert!(result.write(slow.token(), |result| *result = "slow").is_err());
    assert_eq!(result.into_inner(), "next");
}
