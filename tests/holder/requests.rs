//! Requests that wait, give up, or are cancelled.

use std::thread;
use std::time::Duration;

use leasehold::table::LeaseTable;
use leasehold::{AcquireError, Leases};

use super::World;
use crate::support::{RECLAIMED, TERM, TICK, Task};

#[test]
fn two_requests_exclude_each_other_also_of_one_holder() {
    let world = World::new();
    let ann = world.holder("ann");
    let first = ann.acquire(1).wait().unwrap();
    let refused = ann.acquire(1).if_free().wait().unwrap_err();
    assert_eq!(refused, AcquireError::Held { by: Some("ann".into()) });
    let refused = ann.acquire(1).if_free().timeout(Duration::ZERO).wait().unwrap_err();
    assert_eq!(refused, AcquireError::Held { by: Some("ann".into()) });
    let mut second = Task::waiting(ann.acquire(1));
    assert!(first.check().is_ok());
    drop(first);
    assert!(second.run().unwrap().is_ok());
}

#[test]
fn requests_are_served_in_their_order() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let mut waits: Vec<_> = (0..5).map(|_| Task::waiting(world.holder("bob").acquire(1))).collect();
    for at in 0..5 {
        drop(lease);
        assert!(waits[at + 1..].iter_mut().all(|wait| wait.run().is_none()));
        lease = waits[at].run().unwrap().unwrap();
        assert!(!world.is_free(1));
    }
}

#[test]
fn a_request_gives_up_when_its_time_is_over() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let bob = world.holder("bob");
    assert_eq!(bob.acquire(1).timeout(Duration::ZERO).wait().unwrap_err(), AcquireError::TimedOut);
    let mut late = Task::waiting(bob.acquire(1).timeout(TERM / 2));
    let mut patient = Task::waiting(bob.acquire(1).timeout(Duration::MAX));
    world.pass(TERM / 2);
    assert!(late.run().is_none());
    world.pass(TICK);
    assert_eq!(late.run().unwrap().unwrap_err(), AcquireError::TimedOut);
    drop(lease);
    assert!(patient.run().unwrap().is_ok());
}

#[test]
fn a_thread_gives_up_by_the_systems_clock_though_the_tables_stands_still() {
    let world = World::new();
    let _lease = world.acquire("ann", 1);
    let late = world.holder("bob").acquire(1).timeout(Duration::from_millis(5)).wait();
    assert_eq!(late.unwrap_err(), AcquireError::TimedOut);
    assert!(world.table.waiters(&1).is_empty());
}

#[test]
fn a_thread_does_not_give_up_when_the_tables_clock_jumps() {
    let world = World::new();
    let ann = world.leases.holder("ann", TERM * 1_000);
    let held = [1, 2].map(|key| ann.acquire(key).wait().unwrap());
    let (bob, carl) = (world.holder("bob"), world.holder("carl"));
    let one = thread::spawn(move || bob.acquire(1).timeout(TERM * 10).wait().map(drop));
    let all = thread::spawn(move || carl.acquire_all([2]).timeout(TERM * 10).wait().map(drop));
    for _ in 0..1_000 {
        world.jump(TERM / 2);
        thread::yield_now();
    }
    drop(held);
    assert_eq!((one.join().unwrap(), all.join().unwrap()), (Ok(()), Ok(())));
}

#[test]
fn a_lease_that_is_granted_at_the_very_end_is_returned() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let mut wait = Task::waiting(world.holder("bob").acquire(1).timeout(TERM / 2));
    drop(lease);
    world.sweep();
    world.clock.advance(TERM);
    assert!(wait.run().unwrap().is_ok());
}

#[test]
fn a_request_may_be_dropped_at_any_moment() {
    let world = World::new();
    let bob = world.holder("bob");
    drop(bob.acquire(1)); // Never polled.
    assert!(world.is_free(1));

    let lease = world.acquire("ann", 1);
    let (one, two) = (Task::waiting(bob.acquire(1)), Task::waiting(bob.acquire(1).timeout(TERM)));
    let mut last = Task::waiting(bob.acquire(1));
    assert_eq!(one.cancel(), 0); // While it waits.
    drop(lease);
    assert!(last.run().is_none());
    assert_eq!(two.cancel(), 0); // When it was granted.
    let granted = last.run().unwrap().unwrap();
    assert_eq!(last.cancel(), 0); // When it was ready, and its lease lives.
    drop(granted);
    assert!(world.is_free(1));
}

#[test]
fn a_request_that_was_dropped_leaves_no_time_limit_behind() {
    let (world, limit) = (World::shared(), Duration::from_secs(1));
    let _lease = world.acquire("ann", 1);
    let next_in = || world.table.sweep(1_000).unwrap().next_in;
    let before = next_in();
    let request = Task::waiting(world.holder("bob").acquire(1).timeout(limit));
    assert_eq!(next_in(), Some(limit + TICK));
    drop(request);
    assert_eq!(next_in(), before);
}

#[test]
fn a_grant_that_is_found_too_late_is_passed_on_and_asked_for_again() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let mut slow = Task::waiting(world.holder("bob").acquire(1));
    drop(lease);
    world.jump(RECLAIMED - TICK);
    let granted = slow.run().unwrap().unwrap();
    assert!(granted.remaining() >= TERM);
}

#[test]
fn a_waiting_request_is_granted_a_whole_term() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let mut slow = Task::waiting(world.holder("bob").acquire(1));
    drop(lease);
    world.jump(TERM / 2);
    assert!(slow.run().unwrap().unwrap().remaining() >= TERM);
}

#[test]
fn a_table_without_room_says_so() {
    let table = LeaseTable::<u64>::builder().max_capacity(64).build().unwrap();
    let ann = Leases::from(table).holder("ann", TERM);
    let mut held = Vec::new();
    let refused = (0..).find_map(|key| match ann.acquire(key).wait() {
        Ok(lease) => {
            held.push(lease);
            None
        }
        Err(error) => Some(error),
    });
    assert!(matches!(refused, Some(AcquireError::Failed(_))), "{refused:?}");
}

#[test]
fn several_leases_are_granted_together_or_not_at_all() {
    let world = World::new();
    let (ann, bob) = (world.holder("ann"), world.holder("bob"));
    let mut two = ann.acquire(2).wait().unwrap();
    two.renew_for(Duration::MAX).unwrap();
    let mut all = Task::waiting(bob.acquire_all([3, 1, 2, 1]));
    // It keeps what it has, as long as its task runs when it is probed.
    for _ in 0..10 {
        world.pass(TERM / 2);
        assert!(all.run().is_none());
    }
    assert!(!world.is_free(1) && world.is_free(3));
    drop(two);
    let leases = all.run().unwrap().unwrap();
    assert_eq!(leases.iter().map(|lease| *lease.key()).collect::<Vec<_>>(), [3, 1, 2]);
    assert!(leases.iter().all(|lease| lease.remaining() >= TERM));

    let mut late = Task::waiting(ann.acquire_all([3, 0]).timeout(TERM));
    let cancelled = Task::waiting(ann.acquire_all([0, 3]));
    assert!(!world.is_free(0));
    world.pass(TERM + TICK);
    assert_eq!(late.run().unwrap().unwrap_err(), AcquireError::TimedOut);
    assert_eq!(cancelled.cancel(), 0);
    assert!(world.is_free(0));
    bob.end();
    assert_eq!(bob.acquire_all([1]).wait().unwrap_err(), AcquireError::HolderEnded);
    assert!(ann.acquire_all::<u64>([]).wait().unwrap().is_empty());
}

#[test]
fn requests_for_several_leases_do_not_wait_for_each_other_for_ever() {
    let leases = Leases::<u64>::default();
    std::thread::scope(|scope| {
        for keys in [[1, 2, 3], [3, 2, 1], [2, 3, 1]] {
            let me = leases.holder("clerk", Duration::from_secs(60));
            scope.spawn(move || {
                for _ in 0..100 {
                    assert_eq!(me.acquire_all(keys).wait().unwrap().len(), 3);
                }
            });
        }
    });
}
