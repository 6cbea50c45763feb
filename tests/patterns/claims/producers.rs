//! Pushes that wait for capacity. The simulation covers those that fail at once, and reruns.

use std::time::Duration;

use leasehold::claims::{NextError, PushError, PushOptions};

use crate::patterns::claims::{Jobs, Queue, claim, ready};
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

fn full_queue() -> Queue {
    let queue = Queue::with(1);
    Queue { jobs: queue.jobs.max_capacity(1).max_attempts(1), ..queue }
}

#[test]
fn capacity_goes_to_producers_in_order_and_is_passed_on_if_unused() {
    let queue = full_queue();
    let [cancelled, mut second, mut third] =
        [2, 3, 4].map(|key| Task::waiting(queue.jobs.push_waiting(key, key)));
    claim(&queue.worker("ann")).finish().unwrap();
    assert_eq!(queue.jobs.push(9, 9), Err(PushError::Full(9)));
    assert_eq!((third.poll(), second.poll()), (None, None));
    assert_eq!(cancelled.cancel(), 0);
    assert_eq!((third.run(), second.run()), (None, Some(Ok(()))));
    assert_eq!(ready(&queue.worker("ann")), [3]);
    queue.jobs.close();
    assert_eq!(third.run(), Some(Err(PushError::Closed(4))));
}

#[test]
fn a_hung_last_attempt_frees_capacity() {
    let queue = full_queue();
    let _hung = claim(&queue.worker("ann"));
    let later = PushOptions::new().delay(TICK);
    let mut push = Task::waiting(queue.jobs.push_waiting(2, 2).options(later));
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!((push.run(), queue.jobs.stats().delayed), (Some(Ok(())), 1));
}

#[test]
fn a_push_that_gives_up_returns_its_item_and_reserves_nothing() {
    let queue = full_queue();
    let push = |key| queue.jobs.push_waiting(key, 7);
    assert_eq!(push(1).wait(), Err(PushError::Exists(7)));
    assert_eq!(push(2).timeout(TICK).wait(), Err(PushError::Full(7)));
    assert_eq!(Task::new(push(2).timeout(Duration::ZERO)).poll(), Some(Err(PushError::Full(7))));
    let mut waiting = Task::waiting(push(2).timeout(TERM));
    queue.world.jump(TERM + TICK);
    assert_eq!(waiting.run(), Some(Err(PushError::Full(7))));
    queue.jobs.remove(1).unwrap();
    assert_eq!(queue.jobs.push(2, 2), Ok(()));
}

#[test]
fn closing_the_leases_ends_every_wait_and_keeps_the_items() {
    let world = World::new();
    let jobs = Jobs::from(world.leases.clone()).max_capacity(2).max_group_capacity(1);
    let later = PushOptions::new().delay(TERM).group(0);
    jobs.push_with(1, 1, later).unwrap();
    let mut at_group = Task::waiting(jobs.push_waiting(3, 3).options(later));
    jobs.push_with(2, 2, later.group(1)).unwrap();
    let mut at_queue = Task::waiting(jobs.push_waiting(4, 4));
    let mut worker = Task::waiting(jobs.worker("ann", TERM).next());
    drop(world.leases.close());
    assert_eq!(at_group.run(), Some(Err(PushError::Closed(3))));
    assert_eq!(at_queue.run(), Some(Err(PushError::Closed(4))));
    assert_eq!(worker.run().unwrap().unwrap_err(), NextError::Closed);
    assert_eq!(jobs.push_waiting(5, 5).wait(), Err(PushError::Closed(5)));
    assert_eq!(jobs.drain().wait().len(), 2);

    let late = Jobs::from(world.leases.clone());
    assert_eq!(
        Task::new(late.worker("bob", TERM).next()).poll().unwrap().unwrap_err(),
        NextError::Closed
    );
}

#[test]
fn a_full_group_serves_its_producers_in_order_and_delays_no_other() {
    let queue = Queue::new();
    let jobs = queue.jobs.clone().max_capacity(2).max_group_capacity(1);
    let push =
        |key, group: u64| jobs.push_waiting(key, key).options(PushOptions::new().group(group));
    push(1, 0).wait().unwrap();
    let [cancelled, mut second, mut third] = [2, 3, 4].map(|key| Task::waiting(push(key, 0)));
    push(5, 1).wait().unwrap();
    let mut other = Task::waiting(push(6, 2));

    // The group's room goes to its line, and the queue's to the producer that waited for that.
    claim(&queue.worker("ann")).finish().unwrap();
    assert_eq!(push(9, 0).timeout(TICK).wait(), Err(PushError::GroupFull(9)));
    assert_eq!(cancelled.cancel(), 0);
    assert_eq!((third.run(), second.run(), other.run()), (None, None, Some(Ok(()))));
    jobs.remove(5).unwrap();
    assert_eq!((third.run(), second.run()), (None, Some(Ok(()))));
    jobs.remove(6).unwrap();
    assert_eq!(third.run(), None);
    claim(&queue.worker("ann")).bury("invalid").unwrap();
    assert_eq!(third.run(), Some(Ok(())));
}

#[test]
fn a_producer_whose_group_fills_up_meanwhile_passes_the_capacity_of_the_queue_on() {
    let queue = Queue::with(2);
    let jobs = queue.jobs.clone().max_capacity(2).max_group_capacity(1);
    let [mut first, mut second, mut other] = [(3, 0), (4, 0), (5, 1)].map(|(key, group)| {
        Task::waiting(jobs.push_waiting(key, key).options(PushOptions::new().group(group)))
    });
    (1..=2).for_each(|key| drop(jobs.remove(key)));
    assert_eq!([first.run(), second.run(), other.run()], [Some(Ok(())), None, Some(Ok(()))]);
    jobs.remove(3).unwrap();
    assert_eq!(second.run(), Some(Ok(())));
}
