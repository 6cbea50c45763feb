//! A task that works off the backlog of a receiver lets the other tasks of its thread run.

use std::cell::{Cell, RefCell};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::registry::{Change, Changes, Registry};
use leasehold::shards::Shards;
use leasehold::table::Subscription;

use crate::support::table::holder;
use crate::support::{TERM, Task, World};

const BACKLOG: u64 = 2_000;

/// Asserts that a task that spends 100 µs on each item receives the whole backlog, and only a few items in each poll.
/// It may add as many as fit into the time for which this thread was preempted between two polls.
#[track_caller]
fn assert_yields(mut receive: impl AsyncFnMut() -> bool) {
    let received = Cell::new(0);
    let times = RefCell::new(vec![Instant::now()]);
    let mut task = Task::new(async {
        while received.get() < BACKLOG {
            assert!(receive().await);
            times.borrow_mut().push(Instant::now());
            thread::sleep(Duration::from_micros(100));
            received.set(received.get() + 1);
        }
    });
    loop {
        let before = received.get();
        let is_done = task.poll().is_some();
        let in_a_row = received.get() - before;
        // The turn is measured at its third item.
        let times = times.borrow();
        let pause = times[received.get().min(before + 3) as usize] - times[before as usize];
        let most = 16 + (pause.as_micros() as u64).saturating_sub(1_000).div_ceil(1_600) * 16;
        assert!((1..=most).contains(&in_a_row), "{in_a_row} items in one poll, after {pause:?}");
        if is_done {
            return;
        }
        assert!(task.is_woken());
    }
}

fn subscription(world: &World) -> Subscription<u64> {
    let ends = world.table.subscribe(BACKLOG as usize).unwrap();
    for key in 0..BACKLOG {
        drop(world.table.try_acquire(&key, holder(1), TERM).unwrap());
    }
    ends
}

fn changes(registry: &Registry<u64, u64>) -> Changes<Change<u64, u64>> {
    let changes = registry.watch().max_unread(2 * BACKLOG as usize + 1);
    let me = registry.provider("ann", Duration::from_secs(3600));
    for key in 0..BACKLOG {
        drop(me.register(key, key).wait().unwrap());
    }
    changes
}

#[test]
fn expiries_yield() {
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::builder().clock(clock.clone()).build();
    let mut expired = sessions.expired();
    for key in 0..BACKLOG {
        sessions.try_insert(key, key, TERM).unwrap();
    }
    clock.advance(2 * TERM);
    sessions.sweep();
    assert_yields(async || expired.recv_async().await.is_some());
}

#[test]
fn ends_yield() {
    let world = World::new();
    let mut ends = world.leases.ends();
    for key in 0..BACKLOG {
        drop(world.acquire("ann", key));
    }
    assert_yields(async || ends.recv_async().await.is_some());
}

#[test]
fn a_subscription_yields() {
    let world = World::shared();
    let mut ends = subscription(&world);
    assert_yields(async || ends.recv_async().await.is_some());
}

#[test]
fn changes_yield() {
    let registry = Registry::default();
    let mut changes = changes(&registry);
    assert_yields(async || changes.recv_async().await.is_some());
}

#[test]
fn a_shard_member_yields() {
    let shards = Shards::new(BACKLOG);
    let mut member = shards.member("ann", Duration::from_secs(3600));
    let mut held = Vec::new();
    assert_yields(async || member.recv_async().await.map(|shard| held.push(shard)).is_some());
}

/// On a busy executor, a receiver gets one poll while each other task can end a lease.
#[test]
fn a_quick_receiver_keeps_up_with_many_tasks() {
    const TASKS: u64 = 32;
    let world = World::new();
    let mut ends = world.leases.ends();
    let received = Cell::new(0);
    let mut task = Task::new(async {
        while ends.recv_async().await.is_some() {
            received.set(received.get() + 1);
        }
    });
    for _ in 0..BACKLOG / TASKS {
        (0..TASKS).for_each(|key| drop(world.acquire("ann", key)));
        assert!(task.poll().is_none());
    }
    // A poll in which the thread is preempted ends early, and the next ones catch up.
    assert!(received.get() > BACKLOG * 3 / 4, "{} of {BACKLOG}", received.get());
}

/// A turn of a millisecond has 16 of these events. A poll in which the thread is preempted can end early.
#[test]
fn a_receiver_gets_as_long_as_the_other_tasks_have_had() {
    let world = World::new();
    let mut ends = world.leases.ends();
    (0..BACKLOG).for_each(|key| drop(world.acquire("ann", key)));
    let received = Cell::new(0);
    let mut task = Task::new(async {
        while ends.recv_async().await.is_some() {
            thread::sleep(Duration::from_micros(100));
            received.set(received.get() + 1);
        }
    });
    let has_long_turn = (0..100).any(|_| {
        thread::sleep(Duration::from_millis(100));
        assert!(task.poll().is_none());
        received.take() > 16
    });
    assert!(has_long_turn);
}

#[test]
fn a_receive_that_is_cancelled_as_it_yields_loses_nothing() {
    let world = World::shared();
    let mut ends = subscription(&world);
    let mut keys = Vec::new();
    let mut yields = 0;
    while keys.len() < BACKLOG as usize && yields < BACKLOG {
        match Task::new(ends.recv_async()).poll() {
            Some(end) => keys.push(end.unwrap().key),
            None => yields += 1,
        }
        thread::sleep(Duration::from_micros(10));
    }
    assert!(yields > 0 && keys.into_iter().eq(0..BACKLOG));
}

#[test]
fn a_timeout_of_zero_drains_a_backlog() {
    let world = World::shared();
    let mut ends = world.leases.ends();
    for key in 0..BACKLOG {
        drop(world.acquire("ann", key));
    }
    let mut reports = subscription(&world);
    let registry = Registry::default();
    let mut changes = changes(&registry);
    for _ in 0..BACKLOG {
        ends.recv_timeout(Duration::ZERO).unwrap();
        reports.recv_timeout(Duration::ZERO).unwrap();
        changes.recv_timeout(Duration::ZERO).unwrap();
    }
}
