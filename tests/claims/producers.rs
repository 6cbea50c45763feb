//! Pushes that wait for capacity. The simulation covers those that fail at once, and reruns.

use std::time::Duration;

use leasehold::claims::{PushError, PushOptions};

use crate::support::{RECLAIMED, TERM, TICK, Task};
use crate::{Queue, claim, ready};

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
