//! Waiters whose executors block or fall behind, in every kind of queue. A *stalled* waiter is one that a test stops polling.

mod behind;
mod queues;
mod simulation;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use leasehold::AcquireError;

use self::queues::{ASK, Ask, Held, Queue, Request, STEP, TERM};
use crate::support::{ALL_TIERS, LIMIT, RECLAIMED, TICK, Task, Wakes, World};

/// A request of another process, if the queue has one.
const HEALTHY: Ask = Ask { process: 1, ..ASK };
const BOUND: Duration = TERM.saturating_mul(5).checked_div(2).unwrap();

/// Runs a request until it is granted, and returns how long that took.
fn time_to_grant(queue: &Queue, request: &mut Request) -> (Duration, Held) {
    queue.jump(Duration::ZERO);
    for steps in 0..10_000 {
        if let Some(outcome) = queue.run(request) {
            return (steps * STEP, outcome.expect("it has no timeout"));
        }
        queue.jump(STEP);
    }
    panic!("it was never granted");
}

/// Returns how long a healthy request waits behind stalled ones, from the release on.
fn wait_behind(queue: &Queue, stalled: impl Iterator<Item = Ask>, before: Duration) -> Duration {
    let held = queue.fill();
    let _stalled = Vec::from_iter(stalled.map(|ask| queue.wait(ask)));
    let mut healthy = queue.wait(HEALTHY);
    for _ in 0..before.div_duration_f64(STEP) as u32 {
        queue.jump(STEP);
        assert!(queue.run(&mut healthy).is_none());
    }
    drop(held);
    time_to_grant(queue, &mut healthy).0
}

#[test]
fn any_number_of_stalled_waiters_cost_two_and_a_half_terms() {
    for is_crowded in [false, true] {
        queues::with_terms(&|queue| {
            let count = if is_crowded { queue.crowd } else { 24 };
            let waited = wait_behind(&queue, (0..count).map(|_| ASK), STEP);
            assert!((TERM..=BOUND).contains(&waited), "{count} waiters: {waited:?}");
        });
    }
}

#[test]
fn the_bound_holds_for_rising_and_falling_terms() {
    for is_rising in [true, false] {
        queues::with_terms(&|queue| {
            let term = |n| TERM * (if is_rising { n } else { 33 - n }) / 32;
            let waited = wait_behind(&queue, (1..=32).map(|n| Ask { term: term(n), ..ASK }), STEP);
            assert!(waited <= BOUND, "{waited:?}");
        });
    }
}

/// No offer lapses here, as each is withdrawn before.
#[test]
fn the_bound_holds_if_the_stalled_waiters_time_out_one_by_one() {
    for gap in [TERM * 7 / 8, TERM / 16] {
        queues::with_terms(&|queue| {
            let stalled = (1..=100).map(|n| Ask { timeout: Some(gap * n), ..ASK });
            let waited = wait_behind(&queue, stalled, STEP);
            assert!(waited <= BOUND, "{gap:?} apart: {waited:?}");
        });
    }
}

/// A table removes empty queues to make room for those of other keys.
#[test]
fn the_bound_holds_if_waiters_join_behind_an_offer_while_other_keys_are_busy() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let ann = world.holder("ann");
        let held = world.acquire("bob", 1);
        let _heir = Task::waiting(ann.acquire(1));
        drop(held);
        let busy = |key| (world.acquire("bob", key), Task::waiting(ann.acquire(key)));
        let _busy = Vec::from_iter((2..100).map(busy));

        let _stalled = [(); 24].map(|()| Task::waiting(ann.acquire(1)));
        let mut healthy = Task::waiting(ann.acquire(1));
        let is_granted = (0..64).any(|_| {
            world.jump(RECLAIMED / 32);
            healthy.is_woken() && healthy.run().is_some()
        });
        assert!(is_granted, "{tier:?}");
    }
}

#[test]
fn a_thread_that_takes_over_the_wait_of_a_task_is_not_withdrawn_unnoticed() {
    let timeout = Duration::from_secs(60);
    let world = World::shared();
    let held = world.leases.holder("bob", 2 * timeout).acquire(1).wait().unwrap();
    let mut request = world.holder("ann").acquire(1).timeout(timeout);
    let task = Arc::new(Wakes::default());
    let waker = Waker::from(task.clone());
    assert!(Pin::new(&mut request).poll(&mut Context::from_waker(&waker)).is_pending());

    // The thread waits once the request has dropped a waker of the task.
    let wakers = Arc::strong_count(&task);
    let waiter = thread::spawn(move || request.wait());
    while Arc::strong_count(&task) == wakers {
        thread::yield_now();
    }
    world.jump(timeout + TICK);
    drop(held);
    assert!(waiter.join().unwrap().is_ok());
}

#[test]
fn no_key_goes_to_a_request_that_has_timed_out() {
    queues::all(&|queue| {
        let stalled = (0..24).map(|_| Ask { timeout: Some(4 * STEP), ..ASK });
        assert_eq!(wait_behind(&queue, stalled, 5 * STEP), Duration::ZERO);
    });
}

#[test]
fn no_key_stays_on_offer_to_a_request_that_has_timed_out() {
    queues::all(&|queue| {
        let stalled = (0..24).map(|_| Ask { timeout: Some(4 * STEP), ..ASK });
        // The timeouts pass one tick after the fourth step.
        assert_eq!(wait_behind(&queue, stalled, STEP), 4 * STEP);
    });
}

#[test]
fn a_withdrawn_request_is_woken_and_times_out() {
    queues::all(&|queue| {
        let mut held = queue.fill();
        let ask = Ask { timeout: Some(STEP), ..ASK };
        let stalled = [queue.wait(ask), queue.wait(ask)];
        let mut healthy = queue.wait(HEALTHY);
        held.pop();
        queue.jump(2 * STEP);
        let (_, _granted) = time_to_grant(&queue, &mut healthy);
        for mut request in stalled {
            assert!(request.is_woken());
            // `find_or_register` finds the entry of the healthy request instead.
            let outcome = queue.run(&mut request).expect("it is ready");
            assert!(outcome.is_none_or(|it| queues::is_found(&it)));
        }
    });
}

#[test]
fn healthy_waiters_keep_their_order_and_skipped_ones_are_served_later() {
    queues::with_terms(&|queue| {
        let mut held = queue.fill();
        let mut stalled = Vec::new();
        let mut healthy = Vec::new();
        for _ in 0..12 {
            stalled.extend([queue.wait(ASK), queue.wait(ASK)]);
            healthy.push(queue.wait(HEALTHY));
        }
        held.pop();

        let mut waited = Duration::ZERO;
        while !healthy.is_empty() {
            queue.jump(Duration::ZERO);
            for request in &mut healthy[1..] {
                assert!(queue.run(request).is_none(), "it has overtaken");
            }
            if queue.run(&mut healthy[0]).is_some() {
                healthy.remove(0);
            } else {
                queue.jump(STEP);
                waited += STEP;
                assert!(waited <= BOUND);
            }
        }

        // The blocked executor runs again.
        for _ in 0..=stalled.len() {
            queue.jump(Duration::ZERO);
            stalled.retain_mut(|request| queue.run(request).map(Option::unwrap).is_none());
        }
        assert_eq!(stalled.len(), 0);
    });
}

#[test]
fn a_shortened_offer_becomes_a_whole_lease_of_no_age() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let held = world.acquire("bob", 1);
        let [_stalled, mut next] = [(); 2].map(|()| Task::waiting(world.holder("ann").acquire(1)));
        drop(held);
        world.jump(RECLAIMED + TICK);
        let lease = next.run().unwrap().unwrap();
        assert_eq!(lease.remaining(), LIMIT);
        assert_eq!(world.leases.holdings()[0].held_for, Duration::ZERO);
    }
}

#[test]
fn a_skipped_request_asks_again_however_long_the_queue_is() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let ann = world.holder("ann");
        let held = world.acquire("bob", 1);
        let mut stalled = [1, 2, 3].map(|limit| Task::waiting(ann.acquire(1).max_waiters(limit)));
        drop(held);
        world.pass(2 * RECLAIMED);

        let held = world.acquire("bob", 1);
        let others = [(); 3].map(|()| Task::waiting(ann.acquire(1)));
        for request in &mut stalled {
            assert!(request.run().is_none());
        }
        drop((others, held));
        for request in &mut stalled {
            assert!(request.run().unwrap().is_ok());
        }
    }
}

#[test]
fn a_skipped_request_does_not_ask_again_after_its_timeout() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let held = world.acquire("bob", 1);
        let mut stalled = Task::waiting(world.holder("ann").acquire(1).timeout(2 * RECLAIMED));
        drop(held);
        world.jump(RECLAIMED + TICK);
        // No sweep withdraws it.
        world.clock.advance(2 * RECLAIMED);
        assert_eq!(stalled.run().unwrap().unwrap_err(), AcquireError::TimedOut);
    }
}
