//! One short case for each call of the wheel.

use leasehold::wheel::{Due, StaleKey, Wheel};

#[test]
fn entries_come_out_in_the_order_of_their_ticks() {
    let mut wheel = Wheel::starting_at(1_000);
    wheel.insert(1_060, "tea");
    let soup = wheel.insert(1_300, "soup");
    wheel.refile(soup, 1_020).unwrap();
    assert_eq!(wheel.next_due(), Some(1_020));

    let mut served = Vec::new();
    while let Some(due) = wheel.pop_due(2_000) {
        served.push(due.id);
    }
    assert_eq!(served, ["soup", "tea"]);
}

#[test]
fn a_due_entry_has_its_own_tick() {
    let mut wheel = Wheel::starting_at(0);
    wheel.insert(5, 'a');
    assert_eq!(wheel.pop_due(7), Some(Due { tick: 5, id: 'a' }));
}

#[test]
fn a_past_tick_is_due_now_and_the_last_tick_is_exact() {
    let mut wheel = Wheel::starting_at(100);
    wheel.insert(u64::MAX, 'z');
    wheel.insert(40, 'a');
    assert_eq!(wheel.pop_due(100), Some(Due { tick: 100, id: 'a' }));
    assert_eq!(wheel.pop_due(u64::MAX - 1), None);
    assert_eq!(wheel.pop_due(u64::MAX), Some(Due { tick: u64::MAX, id: 'z' }));
}

#[test]
fn an_entry_that_is_refiled_later_waits() {
    let mut wheel = Wheel::starting_at(0);
    let key = wheel.insert(50, 'a');
    wheel.refile(key, 70).unwrap();
    assert_eq!(wheel.pop_due(69), None);
    assert!(wheel.pop_due(70).is_some());
}

#[test]
fn an_entry_is_removed_once() {
    let mut wheel = Wheel::starting_at(0);
    let key = wheel.insert(50, 'a');
    assert_eq!(wheel.remove(key), Some('a'));
    assert_eq!(wheel.remove(key), None);
}

#[test]
fn the_rest_of_a_backlog_stays_due() {
    let mut wheel = Wheel::starting_at(0);
    (1..=5).for_each(|tick| _ = wheel.insert(tick, tick));
    for id in 1..=3 {
        assert_eq!(wheel.pop_due(5), Some(Due { tick: id, id }));
    }
    assert_eq!(wheel.next_due(), Some(4));
}

#[test]
fn next_due_may_be_early_after_a_removal() {
    let mut wheel = Wheel::starting_at(0);
    let first = wheel.insert(65, 'a');
    wheel.insert(66, 'b');
    wheel.remove(first);
    assert_eq!(wheel.next_due(), Some(65)); // They were in one bucket.
    assert_eq!(wheel.pop_due(65), None);
    assert_eq!(wheel.next_due(), Some(66));
}

#[test]
fn now_is_the_latest_tick() {
    let mut wheel = Wheel::<u32>::starting_at(100);
    assert_eq!(wheel.pop_due(250), None);
    assert_eq!(wheel.pop_due(200), None);
    assert_eq!(wheel.now(), 250);
}

#[test]
fn a_key_stays_stale_when_its_seat_is_reused() {
    let mut wheel = Wheel::starting_at(0);
    let first = wheel.insert(5, 'a');
    wheel.remove(first);
    let second = wheel.insert(5, 'b');
    assert_ne!(first, second);
    assert_eq!(wheel.remove(first), None);
    assert_eq!(wheel.remove(second), Some('b'));
}

#[test]
fn refiling_an_entry_that_was_due_fails() {
    let mut wheel = Wheel::starting_at(0);
    let key = wheel.insert(5, 'a');
    assert!(wheel.pop_due(5).is_some());
    assert_eq!(wheel.refile(key, 9), Err(StaleKey));
}
