//! States that no public call can hold still or observe.

use core::time::Duration;
use std::time::Instant;

use super::Sessions;
use crate::clock::{CoarseClock, StdClock};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// The first `upsert` waits for the stalled inserter's key, and the second for its room.
#[test]
fn an_upsert_sleeps_while_an_inserter_stalls_before_its_binding() {
    for key in [1, 2] {
        let readings = Arc::new(AtomicU64::new(0));
        let counted = readings.clone();
        let clock = move || {
            counted.fetch_add(1, Ordering::Relaxed);
            Duration::ZERO
        };
        let sessions =
            Sessions::<u64, u64>::builder().clock(clock).max_capacity(1).sweep_by_hand().build();
        let table = &sessions.0.table;
        let pinned = table.engine.pin();
        let claim = table.claim(table.engine.locate(&1).0, &1, 1_000, &pinned).ok().unwrap();
        std::thread::scope(|scope| {
            let before = readings.load(Ordering::Relaxed);
            scope.spawn(|| sessions.upsert(&key, Duration::MAX, |_| ()));
            while readings.load(Ordering::Relaxed) < before + 3 {
                std::thread::yield_now();
            }
            // The backoff has begun. After this, each of its sleeps takes at least 10 ms.
            std::thread::sleep(Duration::from_millis(40));
            let start = Instant::now();
            readings.store(0, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(50));
            let count = u128::from(readings.load(Ordering::Relaxed));
            drop(claim);
            assert!(count < 4 + start.elapsed().as_millis() / 5, "{count} readings of the clock");
        });
    }
}

#[test]
fn the_systems_clock_is_polled_no_more_than_the_default_one() {
    let sessions = Sessions::<u64, u64>::with_clock(StdClock::new());
    assert!(sessions.0.duration(sessions.0.table.engine.time.nap_ticks) > Duration::from_secs(1));
}

#[test]
fn a_coarse_clock_is_polled_only_if_its_steps_are_long() {
    for (period, is_polled) in [(1, false), (500, true)] {
        let clock = CoarseClock::with_period(Duration::from_millis(period)).unwrap();
        let sessions = Sessions::<u64, u64>::with_clock(clock);
        let nap = sessions.0.duration(sessions.0.table.engine.time.nap_ticks);
        assert_eq!(nap <= Duration::from_millis(20), is_polled, "a period of {period} ms");
    }
}
