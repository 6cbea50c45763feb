//! Checks the calibrated rate of the cycle counter against the OS clock.
//!
//! quanta reads the two clocks one after the other and treats the readings as simultaneous. If the thread is preempted
//! in between, as is common under a CPU quota, its rate can be wrong by a factor of three.
//!
//! Here every counter reading is bracketed by two OS readings, so two samples give a lower and an upper bound on the
//! rate. Preemption can widen the bounds, but cannot move them off the true rate.

use core::ops::RangeInclusive;
use core::time::Duration;

/// Rates are nanoseconds per 2^`SPAN` counts.
///
/// quanta scales by `factor / 2^s`, where 2^s is about the number of counts that it calibrated over (below 2^30 in
/// 200 ms), so it converts 2^40 counts without rounding.
pub(super) const SPAN: u32 = 40;

/// Bounds confirm a rate only if they are at most 1/`PRECISION` apart.
const PRECISION: u64 = 2_000;

/// The first measurement lasts 1 ms and each retry twice as long, 255 ms in all.
const ROUNDS: u32 = 8;

/// The clocks to compare. Tests simulate them.
pub(super) trait Clocks {
    fn counter(&mut self) -> u64;
    fn os_time(&mut self) -> Duration;
    fn sleep(&mut self, time: Duration);
}

/// Returns `rate` if the OS clock confirms it, and otherwise the measured rate.
pub(super) fn verify(mut rate: u64, clocks: &mut impl Clocks) -> u64 {
    for round in 0..ROUNDS {
        let Some(bounds) = measure(clocks, Duration::from_millis(1 << round)) else { continue };
        let width = bounds.end() - bounds.start();
        if !bounds.contains(&rate) {
            // The next round must confirm this: the counter may have jumped during the measurement.
            rate = bounds.start() + width / 2;
        } else if width <= rate / PRECISION {
            break;
        }
    }
    rate
}

/// Returns bounds on the rate, or `None` if the counter did not advance.
fn measure(clocks: &mut impl Clocks, time: Duration) -> Option<RangeInclusive<u64>> {
    let start = Sample::take(clocks);
    clocks.sleep(time);
    let end = Sample::take(clocks);
    let counts = u128::from(end.count.checked_sub(start.count).filter(|counts| *counts > 1)?);
    let rate = |time: Duration, counts| u64::try_from((time.as_nanos() << SPAN) / counts).ok();
    // Both counter readings are truncated, so their difference is exact to within one count.
    let lowest = rate(end.before.saturating_sub(start.after), counts + 1)?;
    Some(lowest..=rate(end.after.saturating_sub(start.before), counts - 1)?)
}

/// A counter reading, and OS times that enclose it.
struct Sample {
    before: Duration,
    count: u64,
    after: Duration,
}

impl Sample {
    /// Returns the tightest of several samples, which discards those that were interrupted.
    fn take(clocks: &mut impl Clocks) -> Self {
        let samples = (0..4).map(|_| {
            let (before, count, truncated) = (clocks.os_time(), clocks.counter(), clocks.os_time());
            // A coarse OS clock lags by up to one step, so only its next value is an upper bound.
            let mut after = truncated;
            while after == truncated {
                after = clocks.os_time();
            }
            Self { before, count, after }
        });
        samples.min_by_key(|it| it.after.saturating_sub(it.before)).expect("there are four")
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    /// The rate of the simulated counter, 3 GHz.
    const TRUE: u64 = (1 << SPAN) / 3;

    /// Clocks that take 20 ns to read. Before reading number `at`, time passes and the counter jumps.
    #[derive(Default)]
    struct Machine {
        nanos: u64,
        readings: u64,
        os_step_log2: u32,
        at: u64,
        pause: u64,
        jump: i64,
    }

    impl Machine {
        fn read(&mut self) -> u64 {
            self.readings += 1;
            self.nanos += 20 + if self.readings == self.at { self.pause } else { 0 };
            self.nanos
        }
    }

    impl Clocks for Machine {
        fn counter(&mut self) -> u64 {
            let count = (1 << 50) + 3 * self.read();
            count.wrapping_add_signed(if self.readings >= self.at { self.jump } else { 0 })
        }

        fn os_time(&mut self) -> Duration {
            Duration::from_nanos(self.read() >> self.os_step_log2 << self.os_step_log2)
        }

        fn sleep(&mut self, time: Duration) {
            self.nanos += time.as_nanos() as u64;
        }
    }

    #[test]
    fn a_wrong_rate_is_corrected_wherever_the_check_is_disturbed() {
        for claimed in [0, TRUE / 3, TRUE - TRUE / 1000, TRUE, 2 * TRUE, u64::MAX] {
            for (pause, jump) in [(95_000_000, 0), (0, 1 << 32), (0, -(1 << 32)), (0, 30_000)] {
                for at in 0..100 {
                    let rate =
                        verify(claimed, &mut Machine { at, pause, jump, ..Machine::default() });
                    assert!(rate.abs_diff(TRUE) <= TRUE / 2000, "{claimed} {pause} {jump} {at}");
                }
            }
        }
    }

    #[test]
    fn a_correct_rate_is_confirmed_in_one_round() {
        let mut machine = Machine::default();
        assert_eq!(verify(TRUE, &mut machine), TRUE);
        assert_eq!(machine.nanos / 1_000_000, 1);
    }

    #[test]
    fn a_coarse_os_clock_does_not_spoil_a_correct_rate() {
        for os_step_log2 in [7, 10, 17] {
            assert_eq!(verify(TRUE, &mut Machine { os_step_log2, ..Machine::default() }), TRUE);
        }
    }
}
