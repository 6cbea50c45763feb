use std::sync::mpsc::channel;
use std::thread;

use super::*;
use crate::sync::wake::{WakeOnDrop, waker_fn};
use crate::{KeyedRwLock, Leases};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns a turn in a convoy whose round takes `round`.
fn turn(round: Duration) -> Turn {
    let now = time::now();
    Turn { queued_at: now, woke_at: now + round, chain_since: now, came_straight_back: true }
}

#[test]
fn only_a_thread_that_came_straight_back_and_waited_for_wake_ups_stays_away() {
    let round = Duration::from_micros(300);
    let turn = turn(round);
    assert_eq!(turn.absence(), Some(round * ABSENCE_ROUNDS));
    assert_eq!(Turn { woke_at: turn.woke_at + HOUR, ..turn }.absence(), Some(ABSENCE_MAX));
    assert_eq!(Turn { came_straight_back: false, ..turn }.absence(), None);
    // A holder ahead of it has worked for a while.
    assert_eq!(Turn { chain_since: turn.queued_at + round / 2, ..turn }.absence(), None);
}

/// The writer's turn ends in an hour, so its hold is short however long it is preempted.
#[test]
fn a_writer_in_a_convoy_passes_its_chain_on_and_sleeps_in_its_release() {
    let lock = KeyedRwLock::<u64>::new();
    let turn = turn(HOUR);
    // The reader may be preempted before it parks.
    let has_slept = (0..1000).any(|_| {
        let writer = lock.write(1).wait();
        let (starting, starts) = channel();
        thread::scope(|scope| {
            let reader = scope.spawn(|| {
                starting.send(()).unwrap();
                let _guard = lock.read(1).wait();
                Latest::get()
            });
            starts.recv().unwrap();
            thread::sleep(Duration::from_millis(1));
            Latest::Woke(turn).set();
            let began = time::now();
            drop(writer);
            let has_chain = matches!(reader.join().unwrap(), Latest::Woke(it) if it.chain_since == turn.chain_since);
            has_chain && matches!(Latest::get(), Latest::MadeWay(at) if at >= began + ABSENCE_MAX)
        })
    });
    assert!(has_slept);
}

#[test]
fn a_release_within_a_waker_leaves_the_sleep_to_the_outer_one() {
    let is_due = || AWAY_UNTIL.with(Cell::get).is_some();
    AWAY_UNTIL.with(|until| until.set(Some(time::now())));
    drop(WakeOnDrop::new(waker_fn(stay_away)));
    assert!(is_due());
    stay_away();
    assert!(!is_due());
}

/// Returns the turn of a thread that comes straight back, and then sleeps in `wait` until what `hold` returns is dropped.
fn turn_behind<H, W>(hold: impl Fn() -> H, wait: impl Fn() -> W + Sync) -> Turn {
    // The waiter may be preempted before it parks.
    let turn = (0..1000).find_map(|_| {
        let held = hold();
        thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                Latest::MadeWay(time::now() + HOUR).set();
                let _granted = wait();
                Latest::get()
            });
            thread::sleep(Duration::from_millis(1));
            drop(held);
            let Latest::Woke(turn) = waiter.join().unwrap() else { return None };
            Some(turn)
        })
    });
    turn.expect("the waiter never parked")
}

#[test]
fn a_thread_that_has_waited_for_several_keys_does_not_stay_away() {
    let lock = KeyedRwLock::<u64>::new();
    let write = || lock.write(1).wait();
    assert!(turn_behind(write, write).came_straight_back);
    assert!(!turn_behind(write, || lock.write_all([1, 2]).wait()).came_straight_back);

    let leases = Leases::<u64>::default();
    let [ann, bob] = ["ann", "bob"].map(|name| leases.holder(name, HOUR));
    let one = || ann.acquire(1).wait().unwrap();
    assert!(!turn_behind(one, || bob.acquire_all([1, 2]).wait().unwrap()).came_straight_back);
}
