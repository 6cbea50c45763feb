//! Items: their order, keys, delays and dead letters.

use std::future::Future;
use std::thread;
use std::time::Duration;

use leasehold::claims::{Claims, NextError, PushError, PushOptions};

use crate::patterns::claims::{Queue, claim, ready, try_claim};
use crate::support::keys::{Census, Odd};
use crate::support::threads::spawn;
use crate::support::{TERM, TICK, Task, Tier, World};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn items_come_by_priority_and_then_in_order() {
    let queue = Queue::new();
    for (key, priority) in [(1, 0), (2, 5), (3, 0), (4, 255), (5, 5)] {
        queue.jobs.push_with(key, key, PushOptions::new().priority(priority)).unwrap();
    }
    assert_eq!(ready(&queue.worker("ann")), [4, 2, 5, 1, 3]);
}

#[test]
fn a_delayed_item_comes_when_its_time_has_come() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().delay(HOUR)).unwrap();
    let ann = queue.worker("ann");
    let mut waits = Task::waiting(ann.next());
    queue.world.jump(HOUR - TICK);
    assert!(waits.run().is_none());
    assert_eq!(queue.jobs.stats().delayed, 1);
    queue.world.jump(TICK);
    assert_eq!(waits.run().unwrap().unwrap().key(), &1);
}

#[test]
fn a_worker_that_asks_finds_a_delayed_item_without_a_sweep() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().delay(HOUR)).unwrap();
    assert_eq!(try_claim(&queue.worker("ann")).unwrap_err(), NextError::TimedOut);
    queue.world.clock.advance(HOUR);
    assert_eq!(claim(&queue.worker("ann")).key(), &1);
}

#[test]
fn a_thread_does_not_give_up_when_the_clock_of_the_leases_jumps() {
    let queue = Queue::new();
    let ann = queue.worker("ann");
    let waits = spawn(move || ann.next().timeout(HOUR).wait().map(drop));
    for _ in 0..1_000 {
        queue.world.jump(HOUR);
        thread::yield_now();
    }
    queue.jobs.push(1, 1).unwrap();
    assert_eq!(waits.join().unwrap(), Ok(()));
}

#[test]
fn a_delay_that_is_too_long_for_the_clock_never_ends() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().delay(Duration::MAX)).unwrap();
    let ann = queue.worker("ann");
    let mut waits = Task::waiting(ann.next());
    queue.world.jump(HOUR * 24 * 365);
    assert!(waits.run().is_none());
}

#[test]
fn a_key_is_there_until_its_item_is_finished() {
    let queue = Queue::with(1);
    let refused = |value| match queue.jobs.push(1, value) {
        Err(PushError::Exists(item)) => assert_eq!(item, value),
        other => panic!("{other:?}"),
    };
    refused(2);
    let ann = queue.worker("ann");
    let job = claim(&ann);
    refused(3);
    job.retry_in(HOUR, "later").unwrap();
    refused(4);
    queue.world.jump(HOUR);
    claim(&ann).bury("never").unwrap();
    assert_eq!(queue.jobs.push(1, 5), Err(PushError::Buried(5)));
    assert!(queue.jobs.unbury(1) && !queue.jobs.unbury(1));
    claim(&ann).finish().unwrap();
    queue.jobs.push(1, 6).unwrap();
    assert_eq!(*claim(&ann).item(), 6);
}

#[test]
fn dead_letters_are_listed_pushed_again_and_removed() {
    let queue = Queue::with(3);
    let ann = queue.worker("ann");
    for reason in ["no such file", "no such page", "no such row"] {
        claim(&ann).bury(reason).unwrap();
    }
    let all = queue.jobs.buried();
    let listed: Vec<_> = all.iter().map(|it| (it.key, *it.item, it.attempts)).collect();
    assert_eq!(listed, [(1, 1, 1), (2, 2, 1), (3, 3, 1)]);
    assert_eq!(all[1].last_error.as_deref(), Some("no such page"));
    assert!(queue.jobs.unbury(3) && !queue.jobs.unbury(4));
    assert_eq!(queue.jobs.remove(1).as_deref(), Some(&1));
    assert_eq!(queue.jobs.buried().len(), 1);
    let job = claim(&ann);
    assert_eq!((*job.key(), job.attempt(), job.last_error()), (3, 1, Some("no such row")));
}

#[test]
fn only_items_that_no_worker_has_are_removed() {
    let queue = Queue::with(2);
    queue.jobs.push_with(3, 3, PushOptions::new().delay(HOUR)).unwrap();
    let job = claim(&queue.worker("ann"));
    assert_eq!(queue.jobs.remove(1), None);
    assert_eq!(queue.jobs.remove(2).as_deref(), Some(&2));
    assert_eq!(queue.jobs.remove(3).as_deref(), Some(&3));
    assert_eq!(queue.jobs.remove(3), None);
    job.finish().unwrap();
    assert_eq!(queue.jobs.stats(), Default::default());
}

#[test]
fn figures_follow_the_items() {
    let queue = Queue::with(4);
    queue.jobs.push_with(5, 5, PushOptions::new().delay(HOUR)).unwrap();
    let ann = queue.worker("ann");
    claim(&ann).bury("no").unwrap();
    let _job = claim(&ann);
    queue.world.jump(TERM / 2);
    queue.jobs.push_with(6, 6, PushOptions::new().priority(9)).unwrap();
    let stats = queue.jobs.stats();
    assert_eq!((stats.ready, stats.claimed, stats.delayed, stats.buried), (3, 1, 1, 1));
    assert_eq!(stats.oldest, Some(TERM / 2), "the urgent item is newer");
}

#[test]
fn a_batch_has_what_is_ready_up_to_its_limit() {
    let queue = Queue::with(5);
    let ann = queue.worker("ann");
    let batch = ann.next_batch(3).wait().unwrap();
    assert_eq!(batch.iter().map(|job| *job.key()).collect::<Vec<_>>(), [1, 2, 3]);
    let one = ann.next_batch(0).wait().unwrap();
    assert_eq!(one.len(), 1, "one at least");
    let (rest, bob) = (claim(&ann), queue.worker("bob"));
    let mut waits = Task::waiting(bob.next_batch(3));
    drop(rest);
    assert_eq!(waits.run().unwrap().unwrap().len(), 1);
}

#[test]
fn a_closed_queue_ends_when_all_is_done() {
    let queue = Queue::with(2);
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let (one, two) = (claim(&ann), claim(&ann));
    queue.jobs.close();
    assert!(matches!(queue.jobs.push(3, 3), Err(PushError::Closed(3))));
    let mut waits = Task::waiting(bob.next());
    one.finish().unwrap();
    assert!(waits.run().is_none(), "the other item may come back");
    drop(two);
    waits.run().unwrap().unwrap().bury("no").unwrap();
    assert_eq!(try_claim(&ann).unwrap_err(), NextError::Closed);
}

#[test]
fn workers_that_wait_learn_that_the_queue_was_dropped() {
    let queue = Queue::with(1);
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let job = claim(&ann);
    let mut waits = Task::waiting(bob.next());
    let other = queue.jobs.clone();
    drop(queue.jobs);
    other.push(2, 2).unwrap();
    waits.run().unwrap().unwrap().finish().unwrap();
    let mut waits = Task::waiting(bob.next());
    drop(other);
    assert!(waits.run().is_none(), "the first item may come back");
    job.finish().unwrap();
    assert_eq!(waits.run().unwrap().unwrap_err(), NextError::Closed);
}

#[test]
fn draining_waits_for_claims_and_returns_the_rest() {
    let queue = Queue::with(5);
    queue.jobs.push_with(6, 6, PushOptions::new().delay(HOUR)).unwrap();
    let ann = queue.worker("ann");
    claim(&ann).bury("no").unwrap();
    let (finished, dropped, _hangs) = (claim(&ann), claim(&ann), claim(&ann));
    let mut left = Task::waiting(queue.jobs.drain());
    assert_eq!(try_claim(&ann).unwrap_err(), NextError::Closed);
    finished.finish().unwrap();
    drop(dropped);
    assert!(left.run().is_none());
    queue.world.jump(TERM * 2);
    let left = left.run().unwrap();
    let keys: Vec<_> = left.iter().map(|it| (it.key, it.attempts)).collect();
    assert_eq!(keys, [(5, 0), (3, 0), (4, 1), (6, 0)]);
    assert_eq!((queue.jobs.buried().len(), queue.jobs.stats().ready), (1, 0));
    assert_eq!(queue.jobs.drain().wait().len(), 0);
}

#[test]
fn draining_takes_back_what_waits_for_a_slow_task() {
    let queue = Queue::new();
    let ann = queue.worker("ann");
    let mut waits = Task::waiting(ann.next());
    queue.jobs.push(1, 1).unwrap();
    assert_eq!(queue.jobs.drain().wait().len(), 1);
    assert_eq!(waits.run().unwrap().unwrap_err(), NextError::Closed);
}

#[test]
fn a_hundred_thousand_items() {
    let queue = Queue::with(if cfg!(leasehold_tiny) { 1_000 } else { 100_000 });
    let ann = queue.worker("ann");
    queue.jobs.close();
    let mut last = 0;
    while let Ok(job) = ann.next().wait() {
        assert_eq!(*job.key(), last + 1);
        last = *job.key();
        job.finish().unwrap();
    }
    assert!(last >= 1_000);
}

#[test]
fn a_drained_queue_gives_a_returned_item_to_no_worker() {
    let queue = Queue::new();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let [mut first, mut second] = [&ann, &bob].map(|worker| Task::waiting(worker.next()));
    queue.jobs.push(1, 1).unwrap(); // Reserved for the first request, which does not look.
    let left = queue.jobs.drain();
    assert_eq!(first.run().unwrap().unwrap_err(), NextError::Closed);
    assert_eq!(second.run().unwrap().unwrap_err(), NextError::Closed);
    assert_eq!(left.wait().len(), 1);
}

#[test]
fn a_clock_that_steps_back_keeps_no_thread() {
    let queue = Queue::with(1);
    let job = claim(&queue.worker("ann"));
    queue.jobs.push(2, 2).unwrap();
    let long = claim(&queue.jobs.worker("bob", 2 * HOUR));
    queue.world.clock.advance(HOUR);
    drop(long); // The queue learns the time, and checks no other claim.
    queue.world.clock.step_back(HOUR);
    assert_eq!(queue.jobs.stats().ready, 1);
    drop(job);
}

/// Looks for lost claims while a worker finishes one: its lease is released by then.
#[test]
fn a_claim_that_is_being_finished_is_not_lost() {
    struct Look(Claims<u64, u64>);
    impl std::task::Wake for Look {
        fn wake(self: std::sync::Arc<Self>) {
            let _ = self.0.stats();
        }
    }
    let queue = Queue::of_leases().filled(1);
    let mut job = claim(&queue.worker("ann"));
    queue.world.clock.advance(TERM - TERM / 8);
    job.renew().unwrap();
    queue.world.clock.advance(TERM / 2); // The queue looks at the claim by now.
    let looks = std::sync::Arc::new(Look(queue.jobs.clone())).into();
    let mut waits = Box::pin(queue.world.leases.holder("bob", TERM).acquire(1));
    let mut cx = std::task::Context::from_waker(&looks);
    assert!(waits.as_mut().poll(&mut cx).is_pending());
    assert_eq!(job.finish(), Ok(()));
    assert_eq!(queue.jobs.stats().ready, 0);
}

#[test]
fn a_delayed_item_goes_to_the_worker_that_waits_and_not_to_a_newcomer() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().delay(HOUR)).unwrap();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let mut waits = Task::waiting(ann.next());
    queue.world.clock.advance(HOUR); // No sweep: the newcomer finds it.
    assert_eq!(try_claim(&bob).unwrap_err(), NextError::TimedOut);
    assert_eq!(waits.run().unwrap().unwrap().key(), &1);
}

#[test]
fn keys_with_one_hash_are_distinguished() {
    let (jobs, census) = (Claims::<Odd, Odd>::from(World::of(Tier::Distant).table), Census::new());
    census.collide();
    let odd = |id| Odd::new(id, &census);
    (1..=4).for_each(|key| jobs.push(odd(key), odd(key)).unwrap());
    // From the middle, the front and the end of those with this hash.
    for key in [2, 4, 1] {
        assert_eq!(jobs.remove(odd(key)).as_deref(), Some(&odd(key)));
        assert_eq!(jobs.remove(odd(key)), None);
    }
    assert_eq!(jobs.push(odd(3), odd(5)), Err(PushError::Exists(odd(5))));
    let job = jobs.worker("ann", HOUR).next().wait().unwrap();
    assert_eq!((job.key().id, job.item().id), (3, 3));
    job.finish().unwrap();
    jobs.push(odd(3), odd(5)).unwrap();
}
