//! A [`Timebase`] without a table. Its sweeps only fire timers.

use core::time::Duration;
use std::io;

use super::base::Timebase;
use super::driver::{TimeDriver, longest_term};
use super::sweeper::{Sweeper, SweeperThread};
use crate::clock::{Clock, is_system_time};
use crate::sync::std_arc::Arc;
use crate::threads::shared_thread::Job;

/// The number of timers that one turn of the shared thread fires, about as many as for a table.
const TIMERS_PER_TURN: usize = 2_048;

/// Returns a timebase on `clock`. It joins the shared sweeper thread with its first timer, and leaves it when dropped.
pub(crate) fn standalone<C: Clock>(clock: C) -> Arc<dyn Timebase> {
    let rate = clock.rate();
    let sweeper = SweeperThread::new(Some(Sweeper::new()), true);
    let mut driver = TimeDriver::new(rate, longest_term(rate), sweeper);
    driver.is_system_time = is_system_time::<C>();
    Arc::new(Standalone { driver, clock })
}

struct Standalone<C> {
    driver: TimeDriver,
    clock: C,
}

impl<C: Clock> Standalone<C> {
    /// Fires up to `at_most` timers that are due, and returns the tick of the next one.
    fn fire(&self, at_most: usize) -> Option<u64> {
        self.driver.fire(self.clock.now(), at_most);
        Some(self.driver.timers.next()).filter(|tick| *tick < u64::MAX)
    }
}

impl<C: Clock> Job for Standalone<C> {
    fn run(&self) -> Option<Duration> {
        self.driver.run(&|| {
            let now = self.clock.now();
            match self.fire(TIMERS_PER_TURN) {
                // Timers are left over, or a waker has set one that was due already.
                Some(next) if next <= now => None,
                next => self.driver.plan_sleep(self.clock.now(), next, &|| false),
            }
        })
    }
}

impl<C: Clock> Timebase for Standalone<C> {
    fn driver(&self) -> &TimeDriver {
        &self.driver
    }

    fn now(&self) -> u64 {
        self.clock.now()
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.driver.start(Arc::downgrade(&self) as _, &|| ())
    }

    fn sweep_due(&self) -> Option<Duration> {
        let next = self.fire(usize::MAX)?;
        Some(self.driver.rate.duration_ceil(next.saturating_sub(self.clock.now())))
    }

    fn close(&self) {
        self.driver.close_gate();
        self.driver.close_signal.raise();
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::clock::{ManualClock, StdClock};
    use crate::error::TryAcquireError;
    use crate::sync::wake::waker_fn;
    use crate::timers::Timer;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Sets a timer that reports on a channel.
    fn timer(time: &Arc<dyn Timebase>, after: Duration) -> (Timer, mpsc::Receiver<()>) {
        let (mut timer, (fire, fired)) = (Timer::default(), mpsc::channel());
        let tick = time.now() + time.rate().ticks_floor(after);
        timer.set(time, tick, || waker_fn(move || fire.send(()).unwrap_or(())));
        (timer, fired)
    }

    #[test]
    fn the_first_timer_starts_the_sweeper_and_later_ones_fire_too() {
        let time = standalone(StdClock::new());
        assert!(!time.is_swept());
        let (_late, late) = timer(&time, HOUR);
        for millis in [0, 3, 3] {
            let (_timer, fired) = timer(&time, Duration::from_millis(millis));
            fired.recv_timeout(Duration::from_secs(60)).unwrap();
        }
        assert!(late.try_recv().is_err());
    }

    #[test]
    fn a_manual_sweep_fires_what_is_due_and_returns_the_time_until_the_rest() {
        let clock = ManualClock::new();
        let time = standalone(clock.clone());
        assert_eq!(time.sweep_due(), None);
        let ((_first, first), (_second, second)) = (timer(&time, HOUR), timer(&time, 3 * HOUR));
        clock.advance(HOUR);
        assert_eq!(time.sweep_due(), Some(2 * HOUR));
        // The sweeper may have taken the timer first, and not have woken it yet.
        first.recv_timeout(Duration::from_secs(60)).unwrap();
        assert!(second.try_recv().is_err());
    }

    #[test]
    fn a_turn_fires_a_bounded_number_of_timers() {
        let clock = ManualClock::new();
        let driver = TimeDriver::new(clock.rate(), HOUR, SweeperThread::new(None, true));
        let time = Standalone { driver, clock };
        let (fire, fired) = mpsc::channel();
        let waker = waker_fn(move || fire.send(()).unwrap());
        for _ in 0..=TIMERS_PER_TURN {
            time.driver.timers.set(time.now(), waker.clone());
        }
        assert_eq!((time.run(), fired.try_iter().count()), (None, TIMERS_PER_TURN));
        assert!(time.run().is_some());
        assert_eq!(fired.try_iter().count(), 1);
    }

    #[test]
    fn it_has_the_limits_of_a_default_table_and_rejects_terms_when_closed() {
        let time = standalone(ManualClock::new());
        let (max, requested) = (13 * 24 * HOUR, 14 * 24 * HOUR);
        let ticks = |term| time.driver().term_ticks(term);
        assert_eq!(ticks(max), Ok(time.ticks_at_most(Duration::MAX)));
        assert_eq!(ticks(requested), Err(TryAcquireError::TermTooLong { requested, max }));
        time.close();
        assert_eq!(ticks(HOUR), Err(TryAcquireError::Closed));
    }
}
