//! Waiters whose executors block or fall behind, in every kind of queue. A *stalled* waiter is one that a test stops polling.

mod behind;
pub(crate) mod queues;
mod simulation;

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use leasehold::{Acquire, AcquireError, KeyedLock, Lease, RecvTimeoutError};

use self::queues::{ASK, Ask, Held, Queue, Request, STEP, TERM};
use crate::support::channel::channel;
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

/// The sweep has taken the request's timeout when an earlier one's waker lets a thread take over.
#[test]
fn a_thread_that_takes_over_a_wait_as_that_times_out_returns() {
    type Answer = Result<Lease<u64>, AcquireError>;
    struct TakeOver {
        request: Mutex<Option<Acquire<u64>>>,
        task: Arc<Wakes>,
        thread: Mutex<Option<JoinHandle<Answer>>>,
    }
    impl Wake for TakeOver {
        fn wake(self: Arc<Self>) {
            let request = self.request.lock().unwrap().take().unwrap();
            *self.thread.lock().unwrap() = Some(thread::spawn(move || request.wait()));
            // The thread has queued its own waker, or has returned, once the task's is gone.
            while Arc::strong_count(&self.task) > 1 {
                thread::yield_now();
            }
        }
    }
    let timeout = Duration::from_secs(3_600);
    let world = World::shared();
    let _held = world.leases.holder("bob", 2 * timeout).acquire(1).wait().unwrap();
    let mut earlier = Task::new(world.holder("ann").acquire(1).timeout(timeout / 2));
    let mut request = world.holder("ann").acquire(1).timeout(timeout);
    let task = Arc::new(Wakes::default());
    assert!(
        Pin::new(&mut request).poll(&mut Context::from_waker(&task.clone().into())).is_pending()
    );
    let take_over =
        Arc::new(TakeOver { request: Mutex::new(Some(request)), task, thread: Mutex::default() });
    assert!(earlier.poll_with(&take_over.clone().into()).is_none());

    world.jump(timeout + TICK);
    let thread = take_over.thread.lock().unwrap().take().unwrap();
    assert_eq!(thread.join().unwrap().unwrap_err(), AcquireError::TimedOut);
}

#[test]
fn no_key_goes_to_a_request_that_has_timed_out() {
    queues::all(&|queue| {
        let stalled = (0..24).map(|_| Ask { timeout: Some(4 * STEP), ..ASK });
        let waited = wait_behind(&queue, stalled, 5 * STEP);
        // The first of them was offered the gate in time.
        let longest = if queue.has_gate { BOUND } else { Duration::ZERO };
        assert!(waited <= longest, "{waited:?}");
    });
}

#[test]
fn a_request_that_was_offered_its_key_in_time_gets_it_after_its_timeout() {
    queues::all(&|queue| {
        let mut held = queue.fill();
        let mut late = queue.wait(Ask { timeout: Some(2 * STEP), ..ASK });
        let mut next = queue.wait(HEALTHY);
        held.pop();
        for _ in 0..TERM.div_duration_f64(STEP) as u32 - 1 {
            queue.jump(STEP);
            assert!(queue.run(&mut next).is_none(), "it has overtaken");
        }
        assert!(queue.run(&mut late).expect("it is ready").is_some());
    });
}

#[test]
fn an_offer_to_a_request_that_has_timed_out_lapses_after_its_term() {
    queues::with_terms(&|queue| {
        let stalled = (0..24).map(|_| Ask { timeout: Some(4 * STEP), ..ASK });
        let waited = wait_behind(&queue, stalled, STEP);
        let longest = if queue.has_gate { BOUND } else { TERM * 5 / 4 + STEP };
        assert!((TERM..=longest).contains(&waited), "{waited:?}");
    });
}

#[test]
fn a_withdrawn_request_is_woken_and_times_out() {
    queues::all(&|queue| {
        let _held = queue.fill();
        let ask = Ask { timeout: Some(STEP), ..ASK };
        let stalled = [queue.wait(ask), queue.wait(ask)];
        queue.jump(2 * STEP);
        for mut request in stalled {
            assert!(request.is_woken());
            assert!(queue.run(&mut request).expect("it is ready").is_none());
        }
    });
}

#[test]
fn a_withdrawn_request_does_not_count_as_a_waiter() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let ann = world.holder("ann");
        let lock = KeyedLock::<u64>::new().clock_of(&world.leases);
        let _held = (world.acquire("bob", 1), ann.permit(1, 1).wait(), lock.lock(1).wait());
        let wait = || {
            let lease = Task::waiting(ann.acquire(1).timeout(STEP).max_waiters(1));
            let permit = Task::waiting(ann.permit(1, 1).timeout(STEP).max_waiters(1));
            (lease, permit, Task::waiting(lock.lock(1).timeout(STEP).max_waiters(1)))
        };
        let _stalled = wait();
        world.jump(2 * STEP);
        assert_eq!(world.leases.stats().waiting, 0);
        assert!(format!("{:?}", world.leases).contains("waiting: 0"));
        wait();
    }
}

#[test]
fn a_withdrawn_request_for_a_lock_is_neither_counted_nor_reported() {
    let world = World::new();
    let (sender, reports) = channel();
    let lock = KeyedLock::<u64>::new().warn_after(TERM).clock_of(&world.leases);
    let lock = lock.on_report_with(move |it| sender.send(it.key).unwrap());
    let guard = lock.lock(1).wait();
    let _stalled = Task::waiting(lock.lock(1).timeout(STEP));
    world.jump(2 * STEP);
    drop(guard);
    assert!(lock.is_empty());
    world.pass(3 * TERM);
    assert_eq!(reports.try_iter().count(), 0);
}

/// The kept future would otherwise keep its leases alive until its timeout.
#[test]
fn a_request_that_is_kept_after_its_grant_keeps_no_timer() {
    let world = World::shared();
    let held = world.acquire("bob", 1);
    let ann = world.holder("ann");
    let mut request = ann.acquire(1).timeout(TERM);
    let mut poll = || Pin::new(&mut request).poll(&mut Context::from_waker(Waker::noop()));
    assert!(poll().is_pending());
    drop(held);
    assert!(matches!(poll(), Poll::Ready(Ok(_))));

    let mut ends = world.leases.ends();
    drop((world, ann));
    assert_eq!(ends.recv_timeout(Duration::ZERO).unwrap_err(), RecvTimeoutError::Closed);
}

#[test]
fn a_withdrawn_writer_lets_the_readers_behind_it_in() {
    let world = World::new();
    let ann = world.leases.as_rw().holder("ann", TERM);
    let _reader = ann.shared(1).wait().unwrap();
    let _stalled = Task::waiting(ann.exclusive(1).timeout(STEP));
    let mut next = Task::waiting(ann.shared(1));
    world.jump(2 * STEP);
    assert!(next.run().unwrap().is_ok());
}

/// One sweep has taken both timeouts when the first one's waker replaces the second request by one without a timeout.
#[test]
fn a_late_withdrawal_spares_the_next_request_with_the_same_ticket() {
    thread_local! {
        static ON_WAKE: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
    }
    struct RunOnWake;
    impl Wake for RunOnWake {
        fn wake(self: Arc<Self>) {
            ON_WAKE.take().into_iter().for_each(|act| act());
        }
    }
    queues::all(&|queue| {
        let queue = Rc::new(queue);
        let _held = queue.fill();
        let [mut first, mut second] =
            [(); 2].map(|()| queue.wait(Ask { timeout: Some(STEP), ..ASK }));
        assert!(first.poll_with(&Arc::new(RunOnWake).into()).is_none() && second.poll().is_none());
        let replacement = Rc::new(Cell::new(None));
        let mut request = queue.request(ASK);
        let slot = replacement.clone();
        ON_WAKE.set(Some(Box::new(move || {
            drop(second);
            assert!(request.poll().is_none());
            slot.set(Some(request));
        })));
        queue.jump(2 * STEP);
        assert!(queue.run(&mut replacement.take().expect("the waker has run")).is_none());
    });
}

#[test]
fn a_request_that_is_kept_after_its_grant_keeps_no_waker() {
    queues::all(&|queue| {
        let held = queue.fill();
        let mut request = queue.wait(Ask { timeout: Some(TERM), is_kept: true, ..ASK });
        let task = Arc::new(Wakes::default());
        assert!(request.poll_with(&task.clone().into()).is_none());
        drop(held);
        // A remote request can take several round trips.
        for _ in 0..4 {
            queue.jump(Duration::ZERO);
            assert!(request.poll_with(&task.clone().into()).is_none());
        }
        assert_eq!(Arc::strong_count(&task), 1);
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
