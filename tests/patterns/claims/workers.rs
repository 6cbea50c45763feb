//! Workers that wait, work, hang, panic and end.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use leasehold::Cause;
use leasehold::claims::{NextError, PushOptions};
use leasehold::reads::ReadLease;

use crate::patterns::claims::{Queue, claim, ready, try_claim};
use crate::support::{Flag, LIMIT, RECLAIMED, TERM, TICK, Task};

#[test]
fn workers_that_wait_are_served_in_their_order() {
    let queue = Queue::new();
    let workers = ["ann", "bob", "carl"].map(|name| queue.worker(name));
    let mut waits: Vec<_> = workers.iter().map(|worker| Task::waiting(worker.next())).collect();
    queue.jobs.push(1, 1).unwrap();
    queue.jobs.push(2, 2).unwrap();
    // An item that is reserved for a worker is not there for a newcomer.
    assert!(try_claim(&workers[2]).is_err());
    assert_eq!(waits[1].run().unwrap().unwrap().key(), &2);
    assert_eq!(waits[0].run().unwrap().unwrap().key(), &1);
    // Both were given back, and the third had waited.
    assert_eq!(waits[2].run().unwrap().unwrap().key(), &2);
}

#[test]
fn a_cancelled_request_passes_its_item_on() {
    let queue = Queue::new();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let first = Task::waiting(ann.next());
    let mut second = Task::waiting(bob.next());
    let third = Task::waiting(ann.next());
    queue.jobs.push(1, 1).unwrap();
    assert_eq!(first.cancel(), 0);
    assert_eq!(third.cancel(), 0);
    let job = second.run().unwrap().unwrap();
    assert_eq!(job.attempt(), 1);
}

#[test]
fn the_requests_of_a_worker_whose_claim_expires_go_to_the_back() {
    let queue = Queue::with(1);
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let _hangs = claim(&ann);
    let mut prefetch = Task::waiting(ann.next());
    let mut healthy = [Task::waiting(bob.next()), Task::waiting(bob.next())];
    queue.world.jump(RECLAIMED + TICK);
    assert!(prefetch.run().is_none());
    let retry = healthy[0].run().unwrap().unwrap();
    assert_eq!((retry.key(), retry.attempt()), (&1, 2));

    queue.jobs.push(2, 2).unwrap();
    queue.jobs.push(3, 3).unwrap();
    let last = prefetch.run().unwrap().unwrap();
    assert_eq!((healthy[1].run().unwrap().unwrap().key(), last.key()), (&2, &3));
}

#[test]
fn an_expiry_wakes_one_request_if_no_other_worker_waits() {
    let queue = Queue::with(1);
    let ann = queue.worker("ann");
    let _hangs = claim(&ann);
    let mut tasks = [(); 3].map(|()| Task::waiting(ann.next()));
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!(tasks.each_ref().map(Task::is_woken), [true, false, false]);
    assert_eq!(tasks[0].run().unwrap().unwrap().attempt(), 2);
}

#[test]
fn the_expiry_of_a_worker_without_requests_sends_no_other_to_the_back() {
    let queue = Queue::with(2);
    let workers = ["ann", "bob"].map(|name| queue.worker(name));
    let _hang = workers.each_ref().map(claim);
    let tasks = [(); 4].map(|()| Task::waiting(workers[1].next()));
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!(tasks.each_ref().map(Task::is_woken), [true, true, false, false]);
}

#[test]
fn two_workers_whose_claims_expire_together_both_go_to_the_back() {
    let queue = Queue::with(2);
    let workers = ["ann", "bob"].map(|name| queue.worker(name));
    let _hang = workers.each_ref().map(claim);
    let mut requests = [0, 0, 1, 1].map(|number| Task::waiting(workers[number].next()));
    queue.world.jump(RECLAIMED + TICK);
    let claims = requests.each_mut().map(Task::run);
    // The first item was offered to bob before his own claim expired.
    assert_eq!(claims.each_ref().map(Option::is_some), [true, false, true, false]);
}

#[test]
fn a_request_that_was_sent_to_the_back_keeps_its_timeout() {
    let queue = Queue::with(1);
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let _hangs = claim(&ann);
    let mut prefetch = Task::waiting(ann.next().timeout(RECLAIMED + TERM / 2));
    let mut healthy = Task::waiting(bob.next());
    queue.world.jump(RECLAIMED + TICK);
    assert!(prefetch.run().is_none());
    let _retry = healthy.run().unwrap().unwrap();
    queue.world.jump(TERM / 2 + TICK);
    assert_eq!(prefetch.run().unwrap().unwrap_err(), NextError::TimedOut);
}

#[test]
fn a_task_that_does_not_come_for_its_item_loses_it() {
    let queue = Queue::new();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let mut hangs = Task::waiting(ann.next());
    let mut next = Task::waiting(bob.next());
    queue.jobs.push(1, 1).unwrap();
    queue.world.jump(RECLAIMED - TICK);
    assert!(next.run().is_none());
    queue.world.jump(TICK * 2);
    let job = next.run().unwrap().unwrap();
    assert_eq!(job.attempt(), 1, "no work was lost");
    // The slow task waits in line again, at its end.
    assert!(hangs.run().is_none());
    drop(job);
    assert_eq!(hangs.run().unwrap().unwrap().key(), &1);
}

#[test]
fn a_time_limit_ends_a_wait() {
    let queue = Queue::new();
    let ann = queue.worker("ann");
    let mut waits = Task::waiting(ann.next().timeout(TERM));
    let mut batch = Task::waiting(ann.next_batch(3).timeout(TERM));
    queue.world.jump(TERM - TICK);
    assert!(waits.run().is_none());
    queue.world.jump(TICK * 2);
    assert_eq!(waits.run().unwrap().unwrap_err(), NextError::TimedOut);
    assert_eq!(batch.run().unwrap().unwrap_err(), NextError::TimedOut);
    // What comes at the very end is returned.
    let mut waits = Task::waiting(ann.next().timeout(TERM));
    queue.jobs.push(1, 1).unwrap();
    queue.world.jump(TERM * 2 / 3);
    queue.world.jump(TERM * 2 / 3);
    assert!(waits.run().unwrap().is_ok());
}

#[test]
fn work_that_hangs_is_given_to_the_next_worker() {
    let queue = Queue::with(1);
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let mut slow = claim(&ann);
    queue.world.jump(TERM);
    slow.renew().unwrap();
    let mut next = Task::waiting(bob.next());
    queue.world.jump(RECLAIMED);
    assert!(slow.renew().is_err());
    assert!(next.run().is_none(), "a step that began in time may last a little longer");
    queue.world.jump(TICK * 2);
    let job = next.run().unwrap().unwrap();
    assert!(job.token() > slow.token());
    assert_eq!(job.attempt(), 2);
    let error = "the worker lost its lease: it was not renewed within its term";
    assert_eq!(job.last_error(), Some(error));
}

#[test]
fn a_forgotten_claim_comes_back_to_a_worker_that_only_asks() {
    let queue = Queue::with(1);
    let ann = queue.worker("ann");
    mem::forget(claim(&ann));
    queue.world.clock.advance(RECLAIMED);
    assert!(try_claim(&ann).is_err());
    queue.world.clock.advance(TICK);
    assert_eq!(claim(&ann).attempt(), 2);
}

#[test]
fn a_long_call_keeps_its_claim() {
    let queue = Queue::with(1);
    let mut job = claim(&queue.worker("ann"));
    job.renew_for(TERM * 10).unwrap();
    queue.world.pass(TERM * 9);
    assert_eq!(queue.jobs.stats().claimed, 1);
    job.finish().unwrap();
}

#[test]
fn a_panic_costs_an_attempt_and_no_time() {
    let queue = Queue::with(2);
    let ann = queue.worker("ann");
    let job = claim(&ann);
    let work = || {
        let _job = job;
        resume_unwind(Box::new("the work fails"))
    };
    assert!(catch_unwind(AssertUnwindSafe(work)).is_err());
    assert_eq!(ready(&ann), [2, 1], "behind the others");
    drop(claim(&ann));
    let job = claim(&ann);
    assert_eq!((job.attempt(), job.last_error()), (2, Some("the worker panicked")));
}

#[test]
fn a_claim_that_is_made_and_dropped_during_a_panic_is_given_back() {
    struct Cleanup<'a>(&'a Queue);
    impl Drop for Cleanup<'_> {
        fn drop(&mut self) {
            drop(claim(&self.0.worker("cleanup")));
        }
    }
    let queue = Queue::with(1);
    let work = || {
        let _cleanup = Cleanup(&queue);
        resume_unwind(Box::new("something else fails"))
    };
    assert!(catch_unwind(AssertUnwindSafe(work)).is_err());
    assert_eq!(claim(&queue.worker("ann")).attempt(), 1);
}

#[test]
fn an_item_is_buried_after_its_last_attempt() {
    let queue = Queue::with(1);
    let jobs = queue.jobs.clone().max_attempts(3);
    let ann = queue.worker("ann");
    claim(&ann).retry_in(Duration::ZERO, "one").unwrap();
    mem::forget(claim(&ann));
    queue.world.jump(TERM * 2);
    claim(&ann).retry_in(TERM, "three").unwrap();
    let dead = jobs.buried();
    assert_eq!((dead[0].attempts, dead[0].last_error.as_deref()), (3, Some("three")));
    assert!(try_claim(&ann).is_err());
}

#[test]
fn an_item_can_have_a_term_of_its_own() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().term(TERM * 3)).unwrap();
    queue.jobs.push(2, 2).unwrap();
    let ann = queue.worker("ann");
    let (mut long, mut short) = (claim(&ann), claim(&ann));
    queue.world.jump(LIMIT);
    assert!(long.renew().is_ok() && short.renew().is_err());
    queue.world.jump(LIMIT * 3);
    assert!(long.renew().is_err());
}

#[test]
fn a_worker_whose_term_cannot_be_granted_learns_why() {
    let queue = Queue::with(1);
    let wrong = queue.jobs.worker("ann", Duration::ZERO);
    assert!(matches!(try_claim(&wrong), Err(NextError::Failed(_))));
    assert_eq!(claim(&queue.worker("bob")).attempt(), 1);
}

#[test]
fn the_end_of_a_worker_ends_all_that_it_does() {
    let queue = Queue::with(2);
    queue.jobs.push_with(3, 3, PushOptions::new().term(TERM * 3)).unwrap();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let claims = [claim(&ann), claim(&ann), claim(&ann)];
    let mut waits = Task::waiting(ann.next());
    let mut next = Task::waiting(bob.next_batch(3));
    ann.clone().end();
    assert_eq!(waits.run().unwrap().unwrap_err(), NextError::WorkerEnded);
    assert_eq!(try_claim(&ann).unwrap_err(), NextError::WorkerEnded);
    let mut taken = next.run().unwrap().unwrap();
    taken.extend([claim(&bob), claim(&bob)]);
    assert!(taken.iter().all(|job| job.attempt() == 2));
    for job in claims {
        assert_eq!(job.finish().unwrap_err().cause, Cause::HolderEnded);
    }
    assert_eq!(queue.jobs.stats().claimed, 3);
}

#[test]
fn an_item_that_waits_for_a_worker_that_was_ended_goes_to_the_next() {
    let queue = Queue::new();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let mut waits = Task::waiting(ann.next());
    queue.jobs.push(1, 1).unwrap();
    let mut next = Task::waiting(bob.next());
    ann.end();
    assert_eq!(next.run().unwrap().unwrap().attempt(), 1);
    assert_eq!(waits.run().unwrap().unwrap_err(), NextError::WorkerEnded);
}

#[test]
fn a_revoked_claim_is_given_back_or_lost() {
    let queue = Queue::of_leases().filled(2);
    let ann = queue.worker("ann");
    let (mut one, two) = (claim(&ann), claim(&ann));
    drop(queue.world.leases.revoke(1, TERM));
    drop(queue.world.leases.revoke(2, TERM));
    assert_eq!(one.renew().unwrap_err().cause, Cause::Revoked);
    drop(one);
    assert_eq!(claim(&ann).attempt(), 1);
    queue.world.jump(TERM * 2);
    assert_eq!(two.finish().unwrap_err().cause, Cause::Revoked);
    let claims = [claim(&ann), claim(&ann)];
    assert!(claims.iter().any(|job| job.attempt() == 2 && *job.key() == 2));
}

/// A worker may serve reads under its claim. Who revokes them ends the claim, with either kind of leases.
#[test]
fn a_claim_is_revoked_with_the_reads_that_it_serves() {
    for queue in [Queue::with(1), Queue::of_leases().filled(1)] {
        let ann = queue.worker("ann");
        let mut job = claim(&ann);
        let reads = ReadLease::new();
        reads.serve(&job, 5_u64).unwrap();
        let mut revoked = Task::waiting(reads.revoke(TERM / 2));
        assert_eq!(job.renew().unwrap_err().cause, Cause::Revoked);
        assert!(job.remaining() <= TERM / 2 && !job.remaining().is_zero());
        assert_eq!(try_claim(&queue.worker("bob")).unwrap_err(), NextError::TimedOut);
        // The worker hangs.
        queue.world.jump(TERM * 2);
        revoked.run().unwrap();
        assert_eq!(claim(&queue.worker("bob")).attempt(), 2);
        assert_eq!(job.finish().unwrap_err().cause, Cause::Revoked);
    }
}

/// Safe code can end the lease of a claim without the claim.
#[test]
fn an_item_whose_worker_forgets_the_claim_after_releasing_the_lease_comes_back() {
    for queue in [Queue::with(1), Queue::of_leases().filled(1)] {
        let ann = queue.worker("ann");
        let mut job = claim(&ann);
        let lease = mem::replace(&mut *job, queue.world.acquire("a stranger", 7));
        drop(lease);
        mem::forget(job);
        queue.world.jump(TERM * 2);
        assert_eq!(try_claim(&ann).unwrap_err(), NextError::TimedOut, "it may be about to finish");
        queue.world.jump(TERM * 2);
        assert_eq!(claim(&ann).attempt(), 2);
    }
}

#[test]
fn a_key_that_another_holder_has_is_skipped() {
    let queue = Queue::of_leases().filled(2);
    let lease = queue.world.acquire("a stranger", 1);
    let ann = queue.worker("ann");
    assert_eq!(claim(&ann).key(), &2);
    drop(lease);
    queue.world.jump(TERM);
    assert_eq!(ready(&ann), [2, 1]);
}

#[test]
fn leases_that_were_closed_end_the_work() {
    let queue = Queue::of_leases().filled(1);
    drop(queue.world.leases.close());
    assert_eq!(try_claim(&queue.worker("ann")).unwrap_err(), NextError::Closed);
    assert_eq!(queue.jobs.drain().wait().len(), 1);
}

#[test]
fn one_sweep_ends_only_some_claims_of_a_mass_expiry() {
    const ITEMS: u64 = 3_000;
    let queue = Queue::with(ITEMS);
    let (hung, next) = (queue.worker("ann"), queue.worker("bob"));
    let _claims = Vec::from_iter((0..ITEMS).map(|_| claim(&hung)));
    let mut waiting = Vec::from_iter((0..ITEMS).map(|_| Task::waiting(next.next())));
    let flags = Vec::from_iter((0..ITEMS).map(|_| Flag::new(false)));
    for (task, flag) in waiting.iter_mut().zip(&flags) {
        assert!(task.poll_with(&flag.waker()).is_none());
    }
    queue.world.clock.advance(2 * TERM);
    assert!(queue.world.table.sweep(1).unwrap().more);
    // A poll would end the other claims itself, so count the wake-ups.
    let woken = || flags.iter().filter(|flag| flag.is_set()).count() as u64;
    assert!((1..ITEMS / 2).contains(&woken()), "{} workers are woken", woken());
    queue.world.sweep();
    assert_eq!(woken(), ITEMS);
}
