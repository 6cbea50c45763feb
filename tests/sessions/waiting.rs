//! Inserts and receivers that wait.

use std::thread;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;
use leasehold::sessions::InsertError;

use super::{DAY, LONG, TTL, by_hand};
use crate::support::{TICK, Task};

#[test]
fn inserts_are_served_in_order_and_their_ttl_counts_from_their_start() {
    let (sessions, clock) = by_hand();
    let first = sessions.try_insert(1, 0, TTL).unwrap();
    let [mut one, two, mut three] = [1, 2, 3].map(|it| Task::waiting(sessions.insert(1, it, TTL)));
    sessions.remove(&1, first).unwrap();
    assert!(sessions.try_insert(1, 9, TTL).is_err() && sessions.get(&1).is_none());
    clock.advance(TTL / 2);
    assert!(three.poll().is_none() && one.run().unwrap().unwrap() > first);
    assert_eq!((sessions.get(&1), sessions.remaining(&1)), (Some(1), Some(TTL)));

    // The second one is cancelled after its turn has come.
    assert_eq!(sessions.revoke(&1), Some(1));
    assert_eq!(two.cancel(), 0);
    assert!(three.run().unwrap().is_ok());
    assert_eq!(sessions.get(&1), Some(3));
}

#[test]
fn an_insert_that_is_not_polled_loses_its_turn_but_not_its_value() {
    let (sessions, clock) = by_hand();
    let expired = sessions.expired();
    sessions.try_insert(1, 0, TTL).unwrap();
    let [mut slow, mut next] = [1, 2].map(|it| Task::waiting(sessions.insert(1, it, DAY)));
    sessions.revoke(&1);
    clock.advance(Duration::from_secs(10) + TICK);
    sessions.sweep();
    assert!(next.run().unwrap().is_ok() && slow.run().is_none());
    assert_eq!(sessions.revoke(&1), Some(2));
    assert!(slow.run().unwrap().is_ok());
    assert_eq!((sessions.get(&1), expired.try_recv()), (Some(1), None));
}

#[test]
fn a_turn_that_a_page_replacement_ends_is_no_expiration() {
    let (sessions, clock) = by_hand();
    sessions.try_insert(0, 0, TTL).unwrap();
    let _unpolled = Task::waiting(sessions.insert(0, 1, TTL));
    sessions.revoke(&0);
    clock.advance(DAY);
    // Enough to fill the page of the reserved key.
    for key in 1..=20_000 {
        sessions.try_insert(key, 0, TTL).unwrap();
    }
    let stats = sessions.stats();
    assert_eq!((stats.evictions, stats.expirations, stats.held), (1, 0, 20_000));
}

#[test]
fn a_timeout_gives_the_value_back_and_leaves_the_queue() {
    let (sessions, clock) = by_hand();
    sessions.try_insert(1, 0, DAY).unwrap();
    let insert = |limit| sessions.insert(1, 7, TTL).timeout(limit);
    let timed_out = Err(InsertError::TimedOut { value: 7 });
    assert_eq!(
        [Duration::ZERO, TICK].map(|limit| insert(limit).wait()),
        [timed_out.clone(), timed_out.clone()]
    );
    let mut task = Task::waiting(insert(TTL));
    clock.advance(TTL + TICK);
    sessions.sweep();
    assert_eq!((task.run(), sessions.stats().waiting), (Some(timed_out), 0));
    sessions.revoke(&1);
    assert!(insert(Duration::ZERO).wait().is_ok());
}

#[test]
fn the_sweeper_notices_a_jump_of_the_users_clock() {
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::with_clock(clock.clone());
    let mut expired = sessions.expired();
    sessions.try_insert(1, 0, 400 * DAY).unwrap();
    thread::scope(|scope| {
        let receiver = scope.spawn(|| expired.recv_timeout(LONG).map(|it| it.value));
        let inserter = scope.spawn(|| sessions.insert(1, 1, TTL).timeout(LONG).wait());
        while sessions.stats().waiting == 0 {
            thread::yield_now();
        }
        clock.advance(400 * DAY);
        assert_eq!(receiver.join().unwrap(), Ok(0));
        assert!(inserter.join().unwrap().is_ok());
    });
}

#[test]
fn the_error_for_a_reserved_key_names_the_reservation() {
    let (sessions, _) = by_hand::<u64>();
    sessions.try_insert(1, 0, TTL).unwrap();
    let _waiter = Task::waiting(sessions.insert(1, 1, TTL));
    sessions.revoke(&1);
    let message = sessions.try_insert(1, 2, TTL).unwrap_err().to_string();
    assert!(message.contains("reserved"), "{message}");
}
