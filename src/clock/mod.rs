//! Time sources: the [`Clock`] trait, hardware and OS clocks, and a manual clock for tests.

mod boot;
mod calibration;
mod coarse;
mod manual;
mod quanta;
mod rate;
mod std_clock;
#[cfg(feature = "leases")]
pub(crate) mod token_base;
#[cfg(feature = "tokio")]
mod tokio;
pub(crate) mod wall;
#[cfg(not(leasehold_shuttle))]
pub(crate) mod window;

pub use self::boot::BootClock;
pub use self::coarse::{CoarseClock, CoarseClockError};
pub use self::manual::{ManualClock, Skew};
pub use self::quanta::QuantaClock;
pub use self::rate::{InvalidRate, TickRate};
pub use self::std_clock::StdClock;
#[cfg(feature = "tokio")]
pub use self::tokio::TokioClock;

use crate::sync::std_arc::Arc;

/// A time source, in ticks, by which leases expire.
///
/// # Limits
///
/// - **Ticks are not wall time.** They are not comparable between clocks, even of one type, or between processes.
/// - **Terms are measured in ticks.** If the clock pauses, runs slow or steps back, leases last longer. If it runs fast
///   or jumps forward, they expire earlier. Two leases on a resource are still never valid at the same tick, because
///   the table and the holders read the same clock.
/// - **Expiry does not stop a holder.** No clock can do that, but a [`Fence`](crate::Fence) can reject a late write
///   once a successor has presented its token.
/// - **Reading a clock does not synchronise memory.**
///
/// # Choosing a clock
///
/// | | [`QuantaClock`] (the default) | [`StdClock`] | [`CoarseClock`] | [`ManualClock`] |
/// |---|---|---|---|---|
/// | reads | the cycle counter | the system's monotonic clock | one atomic that a thread advances | one atomic that the test advances |
/// | a tick | 0.55 to 1.1 µs, calibrated | 1.024 µs | the period, 1 ms by default | 1 µs |
/// | machine suspended | by hardware: time stops or continues | time stops on Linux and macOS, continues on Windows | time stops | no effect |
/// | process stopped | time continues | time continues | time stops | no effect |
/// | steps back | by at most 125 ms, [if the counter does](QuantaClock#monotonicity) | never | never | when the test says so |
/// | across cores | as consistent as the counters | as consistent as the OS clock | one shared value | one shared value, with an optional skew per thread |
///
/// [`BootClock`], which remote leases use, behaves like `StdClock` but also counts the time in suspend.
///
/// Steps of the wall clock (manual, NTP or leap seconds) affect none of them, except
/// [`QuantaClock`'s fallback on Apple's systems](QuantaClock#limits). NTP does slew the system's monotonic clock, and so
/// `StdClock` and `CoarseClock`: ntpd by at most 500 ppm, and chrony by up to 8%.
///
/// # Implementing a clock
///
/// The table calls [`now`](Self::now) in every operation, so it should be fast. It must neither block nor panic nor use
/// the table, even while its thread exits: a guard in a thread-local reads the clock when it is dropped.
///
/// Readings may start at any tick below 2^63, and should be monotonic. If the clock does step back, on one thread or on
/// all, nothing panics and a lease that was reported lost stays lost. Other leases last correspondingly longer. After
/// a step that exceeds a table's retention, so can the leases that it grants later. Only [`QuantaClock`] corrects its own steps.
///
/// Cores may disagree by less than a tick, because a lease is valid only before its deadline and can be taken over only
/// after it.
///
/// # Example
///
/// ```
/// use std::time::Duration;
/// use leasehold::clock::{Clock, StdClock, TickRate};
///
/// /// Counts milliseconds.
/// struct Millis(std::time::Instant);
///
/// impl Clock for Millis {
///     fn now(&self) -> u64 {
///         self.0.elapsed().as_millis() as u64
///     }
///
///     fn rate(&self) -> TickRate {
///         TickRate::from_nanos(1_000_000).expect("a millisecond is within the limits of a tick")
///     }
/// }
///
/// let clock = Millis(std::time::Instant::now());
/// let until = clock.now() + clock.rate().ticks_floor(Duration::from_secs(5));
/// assert!(clock.now() < until);
/// ```
pub trait Clock: Send + Sync + 'static {
    /// Returns the current tick.
    fn now(&self) -> u64;

    /// Returns how long a tick lasts. A table calls this once, when it is built, so the rate must not change.
    fn rate(&self) -> TickRate;

    /// Returns whether a test moves this clock. Not part of the API.
    #[doc(hidden)]
    fn __leasehold_is_simulated(&self) -> bool {
        false
    }
}

/// A clock that several tables share.
impl<C: Clock + ?Sized> Clock for Arc<C> {
    #[inline]
    fn now(&self) -> u64 {
        C::now(self)
    }

    #[inline]
    fn rate(&self) -> TickRate {
        C::rate(self)
    }

    fn __leasehold_is_simulated(&self) -> bool {
        C::__leasehold_is_simulated(self)
    }
}

/// Returns whether a clock is known to follow the system's time. A user's own may run at any speed.
pub(crate) fn is_system_time<C: Clock>() -> bool {
    use core::any::TypeId;
    let clocks = [
        TypeId::of::<QuantaClock>(),
        TypeId::of::<StdClock>(),
        TypeId::of::<BootClock>(),
        TypeId::of::<CoarseClock>(),
    ];
    clocks.contains(&TypeId::of::<C>())
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    fn assert_clock<C: Clock + Unpin>(_: &C) {}

    #[test]
    fn an_arc_of_a_clock_is_that_clock() {
        let clock = ManualClock::new();
        let shared: Arc<dyn Clock> = Arc::new(clock.clone());
        assert_clock(&shared);
        clock.advance_ticks(5);
        assert_eq!(shared.now(), clock.now());
        assert_eq!(shared.rate(), clock.rate());
    }

    #[test]
    fn every_clock_starts_in_the_lower_half() {
        let clocks: [Arc<dyn Clock>; 5] = [
            Arc::new(BootClock::new()),
            Arc::new(QuantaClock::new()),
            Arc::new(StdClock::new()),
            Arc::new(CoarseClock::new().unwrap()),
            Arc::new(ManualClock::new()),
        ];
        for clock in clocks {
            assert!(clock.now() < 1 << 63);
        }
    }
}
