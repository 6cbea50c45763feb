//! Inserts that outrun the sweeper. Here it never runs, so the inserter must end the overdue sessions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold::Sessions;
use leasehold::clock::ManualClock;

use super::{LONG, by_hand};
use crate::support::Task;

/// A whole flood ends within the retention, after which any replacement would evict its sessions.
const TTL: Duration = Duration::from_millis(10);

/// Returns more sessions than the pages of a small table hold: it has 64, or up to eight per processor.
fn backlog_max() -> u64 {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    5_000 + 8 * 48 * processors as u64
}

/// Inserts the keys from 1 on, of which 100 are alive at a time. Returns their number.
fn flood<V: Send + 'static>(
    sessions: &Sessions<u64, V>,
    clock: &ManualClock,
    value: impl Fn(u64) -> V,
) -> u64 {
    let count = 4 * backlog_max();
    for key in 1..=count {
        assert!(sessions.try_insert(key, value(key), TTL).is_ok());
        clock.advance(TTL / 100);
    }
    count
}

#[test]
fn inserts_deliver_and_count_each_overdue_session_once() {
    let (sessions, clock) = by_hand();
    let mut expired = sessions.expired();
    let mut receiver = Task::waiting(expired.recv_async());
    let count = flood(&sessions, &clock, |key| key);
    let first = receiver.run().expect("an insert has woken the receiver");
    drop(receiver);

    clock.advance(TTL);
    let mut values = Vec::from_iter(first.into_iter().chain(expired.try_iter()).map(|it| it.value));
    values.sort_unstable();
    assert!(values.into_iter().eq(1..=count));
    let stats = sessions.stats();
    assert_eq!(stats.expirations, count);
    assert_eq!(stats.expiration_delay.count(), count);
}

/// No background sweep follows the insert, so that must publish even a single expiry.
#[test]
fn an_insert_that_ends_one_session_wakes_the_receiver() {
    let (sessions, clock) = by_hand();
    let mut expired = sessions.expired();
    let mut receiver = Task::waiting(expired.recv_async());
    sessions.try_insert(0, 0, TTL).unwrap();
    let insert = |key| _ = sessions.try_insert(key, key, super::DAY).unwrap();
    (1..backlog_max()).for_each(insert);
    clock.advance(2 * TTL);
    (backlog_max()..4 * backlog_max()).for_each(insert);
    assert!(!sessions.contains_key(&0));
    assert_eq!(receiver.run().flatten().map(|it| it.key), Some(0));
}

#[test]
fn unread_values_do_not_pile_up() {
    let (sessions, clock) = by_hand();
    let value = Arc::new(());
    flood(&sessions, &clock, |_| value.clone());
    let began = Instant::now();
    while Arc::strong_count(&value) as u64 > backlog_max() {
        assert!(began.elapsed() < LONG, "{} values are left", Arc::strong_count(&value));
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_value_in_a_closure_arrives_after_that_returns() {
    let (sessions, clock) = by_hand();
    let expired = sessions.expired();
    let token = sessions.try_insert(0, 0, TTL).unwrap();
    let outlast = |value: &mut u64| {
        flood(&sessions, &clock, |key| key);
        assert!(expired.try_iter().all(|it| it.key != 0));
        *value = 7;
    };
    sessions.update(&0, token, outlast).unwrap();
    assert_eq!(expired.try_recv().map(|it| (it.key, it.value)), Some((0, 7)));
}

#[test]
fn an_overdue_session_with_a_waiter_is_handed_over() {
    let (sessions, clock) = by_hand();
    sessions.try_insert(0, 0, TTL).unwrap();
    let mut waiter = Task::waiting(sessions.insert(0, 7, TTL));
    flood(&sessions, &clock, |key| key);
    sessions.sweep();
    assert!(waiter.run().expect("the waiter has its turn").is_ok());
    assert_eq!(sessions.get(&0), Some(7));
}
