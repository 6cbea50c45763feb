//! The window of the default clock, and its change to the OS clock. A tick is 1 ms.

use std::rc::Rc;

use leasehold::WindowModel;

use crate::support::explore;

const UPTIME: u64 = 1_000_000;
const WIDTH: u64 = 125;

/// Both threads try to close the window, at different times. All later readings must use the winner's offset.
#[test]
fn two_threads_find_the_counter_restarted() {
    explore(3, &["first", "second"], |outcomes| {
        let clock = Rc::new(WindowModel::new(UPTIME));
        clock.step(-(UPTIME as i64));
        let (one, other) = (clock.clone(), clock.clone());
        let later = move || {
            other.advance(10);
            other.now()
        };
        let (first, second) = outcomes.race_two(move || one.now(), later);

        assert!(clock.is_closed());
        let now = clock.now();
        assert_eq!(second, now, "the threads continue at different offsets");
        assert!((UPTIME..=now).contains(&first) && now <= UPTIME + 10 + WIDTH);
        clock.advance(1_000);
        assert_eq!(clock.now(), now + 1_000);
        outcomes.reach(if first < second { "first" } else { "second" });
    });
}

/// One thread moves the window to a count that has jumped forward, while the other finds that the counter has restarted.
/// If the jump was returned, the OS clock continues after it.
#[test]
fn a_move_of_the_window_against_its_closing() {
    const JUMP: u64 = 60_000;
    explore(3, &["jumped", "closed first"], |outcomes| {
        let clock = Rc::new(WindowModel::new(UPTIME));
        clock.step(JUMP as i64);
        let (mover, closer) = (clock.clone(), clock.clone());
        let restart = move || {
            closer.step(-((UPTIME + JUMP) as i64));
            closer.now()
        };
        let (moved, closed) = outcomes.race_two(move || mover.now(), restart);

        assert!(clock.is_closed());
        assert!(moved >= UPTIME && closed >= UPTIME);
        let now = clock.now();
        assert!(now >= moved.max(closed), "{now} after {moved} and {closed}");
        outcomes.reach(if moved >= UPTIME + JUMP { "jumped" } else { "closed first" });
    });
}

/// The counter has drifted by 1% in a long idle period, and then restarts. A thread that closes the moved window must use
/// the new offset, or the clock jumps by that drift.
#[test]
fn closing_a_window_that_was_moved_after_an_idle_period() {
    const IDLE: u64 = 100_000;
    const DRIFT: u64 = 1_000;
    const COUNT: u64 = UPTIME + IDLE - DRIFT;
    explore(3, &["moved", "closed first"], |outcomes| {
        let clock = Rc::new(WindowModel::new(UPTIME));
        clock.advance(IDLE);
        clock.step(-(DRIFT as i64));
        let (mover, closer) = (clock.clone(), clock.clone());
        let restart = move || {
            closer.step(-(COUNT as i64));
            closer.now()
        };
        let (moved, closed) = outcomes.race_two(move || mover.now(), restart);

        assert!(clock.is_closed());
        assert!((moved..=moved + WIDTH).contains(&closed), "{closed} after {moved}");
        outcomes.reach(if moved == COUNT { "moved" } else { "closed first" });
    });
}
