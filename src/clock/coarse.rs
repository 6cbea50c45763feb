//! A clock that a thread advances, and that leaves out pauses of the process.

use core::fmt;
use core::time::Duration;
use std::io;
use std::thread::{self, Thread};
use std::time::Instant;

use crossbeam_utils::CachePadded;

use super::{Clock, TickRate};
use crate::sync::spawn_os_thread;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicBool, AtomicU64, Ordering};

/// A coarse clock that stops while the process is paused.
///
/// No holder can renew while its process is stopped or its container is frozen. On the other clocks, a pause longer
/// than the term therefore expires every lease that relies on heartbeats, although the workers are healthy. On this
/// clock, leases keep nearly all the time that they had left.
///
/// A background thread advances a counter by one tick per period (default: 1 ms). If the thread wakes late, at most 100
/// ms of the delay counts. Terms are measured in whole ticks, so they must be at least one period long. A reading is
/// one atomic load, which makes this the cheapest clock.
///
/// # Limits
///
/// - **It falls behind real time** with every pause. A database or another process can consider a lease expired that is
///   still valid here. Use this clock only if the holders and everything that relies on them are in this process.
/// - **Overload delays expiry.** If the clock's thread runs more than 100 ms late, that counts as a pause even though
///   other threads may have run. Waiters then wait longer than a term after a crash. If the thread never runs again, no
///   lease expires.
/// - **Short pauses still count.** Each pause advances the clock by up to 100 ms plus one period, so use terms of a
///   second or more.
/// - **It stops in a forked child**, because the thread stays in the parent. Leases in the child never expire.
/// - **A lease can expire early.** Its term counts from the last tick, which is normally up to one period old. If the
///   clock's thread is late, that tick is older, and the lease can lose up to 100 ms more.
///
/// The clock is monotonic, and holders and the table read the same counter. So two leases on a resource are never valid
/// at once, however late the thread is.
///
/// Clones share the thread. It ends soon after the last clone is dropped, and the drop does not wait for it.
///
/// # Example
///
/// ```
/// use leasehold::clock::CoarseClock;
/// use leasehold::table::LeaseTable;
/// use leasehold::Leases;
/// use std::time::Duration;
///
/// let table = LeaseTable::<String>::builder().clock(CoarseClock::new()?).build()?;
/// let leases = Leases::from(table);
/// let me = leases.holder("worker 7", Duration::from_secs(5));
/// let mut lease = me.acquire("report").wait()?;
/// // If the process is stopped here for a minute, the lease is still valid afterwards.
/// lease.renew()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// With another period:
///
/// ```
/// use std::time::Duration;
/// use leasehold::clock::{Clock, CoarseClock};
///
/// let clock = CoarseClock::with_period(Duration::from_millis(5))?;
/// assert_eq!(clock.rate().duration_floor(1), Duration::from_millis(5));
/// while clock.now() < 2 {
///     std::thread::yield_now();
/// }
/// # Ok::<(), leasehold::clock::CoarseClockError>(())
/// ```
#[derive(Clone)]
pub struct CoarseClock {
    shared: Arc<Shared>,
    /// Ends the thread with the last clock.
    _stopper: Arc<Stopper>,
    rate: TickRate,
}

impl CoarseClock {
    /// The shortest period, 100 µs. With less, the thread would hardly sleep.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::CoarseClock;
    ///
    /// assert!(CoarseClock::with_period(CoarseClock::PERIOD_MIN / 2).is_err());
    /// ```
    pub const PERIOD_MIN: Duration = Duration::from_micros(100);
    /// The longest period, 1 s.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::CoarseClock;
    ///
    /// assert!(CoarseClock::with_period(CoarseClock::PERIOD_MAX * 2).is_err());
    /// ```
    pub const PERIOD_MAX: Duration = TickRate::TICK_MAX;
    /// The period of [`CoarseClock::new`], 1 ms.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::CoarseClock;
    ///
    /// assert!(CoarseClock::PERIOD_DEFAULT > CoarseClock::PERIOD_MIN);
    /// ```
    pub const PERIOD_DEFAULT: Duration = Duration::from_millis(1);

    /// Creates a clock with ticks of 1 ms, and starts its thread.
    ///
    /// # Errors
    ///
    /// [`CoarseClockError::Thread`] if the thread cannot be spawned.
    pub fn new() -> Result<Self, CoarseClockError> {
        Self::with_period(Self::PERIOD_DEFAULT)
    }

    /// Creates a clock with ticks of `period`, and starts its thread.
    ///
    /// # Errors
    ///
    /// - [`CoarseClockError::Period`] if `period` is not within [`PERIOD_MIN`](Self::PERIOD_MIN) and
    ///   [`PERIOD_MAX`](Self::PERIOD_MAX).
    /// - [`CoarseClockError::Thread`] if the thread cannot be spawned.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::{CoarseClock, CoarseClockError};
    /// use std::time::Duration;
    ///
    /// let requested = Duration::from_secs(2);
    /// let refused = CoarseClock::with_period(requested).unwrap_err();
    /// assert_eq!(refused, CoarseClockError::Period { requested });
    /// ```
    pub fn with_period(period: Duration) -> Result<Self, CoarseClockError> {
        let refused = CoarseClockError::Period { requested: period };
        if !(Self::PERIOD_MIN..=Self::PERIOD_MAX).contains(&period) {
            return Err(refused);
        }
        // At most 10^9: the period is at most a second.
        let rate = TickRate::from_nanos(period.as_nanos() as u64).map_err(|_| refused)?;
        let shared = Arc::new(Shared::default());
        let (ticking, start) = (Arc::clone(&shared), Instant::now());
        let thread = spawn_os_thread("leasehold-clock", Box::new(move || ticking.run(start, rate)))
            .map_err(|error| CoarseClockError::Thread { kind: error.kind() })?;
        let stopper = Arc::new(Stopper { shared: Arc::clone(&shared), thread });
        Ok(Self { shared, _stopper: stopper, rate })
    }
}

impl Clock for CoarseClock {
    #[inline]
    fn now(&self) -> u64 {
        // Relaxed: the tick publishes nothing. One atomic has one order, so a thread that has learned of a reading by
        // any means reads no less.
        self.shared.tick.load(Ordering::Relaxed)
    }

    #[inline]
    fn rate(&self) -> TickRate {
        self.rate
    }
}

impl fmt::Debug for CoarseClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoarseClock").field("now", &self.now()).field("rate", &self.rate).finish()
    }
}

/// The part of the thread's delay that counts as time, at most. The rest is a pause of the process.
///
/// A busy machine delays a thread by some milliseconds. The delay must not be left out then, as leases would last
/// longer.
const DELAY_MAX: Duration = Duration::from_millis(100);

/// What the thread shares with the clocks.
#[derive(Default)]
struct Shared {
    /// On a line of its own, away from the reference counts that clones and drops write.
    tick: CachePadded<AtomicU64>,
    stop: AtomicBool,
}

impl Shared {
    fn run(&self, start: Instant, rate: TickRate) {
        let (mut last, mut time, mut wait) = (start, Duration::ZERO, Duration::ZERO);
        // Relaxed: `Stopper` stores before it unparks, and being unparked orders the two.
        while !self.stop.load(Ordering::Relaxed) {
            let now = Instant::now();
            time += counted(now - last, wait);
            last = now;
            wait = self.advance(time, rate);
            thread::park_timeout(wait);
        }
    }

    /// Sets the tick to the time of this clock. Returns the time until the next tick.
    fn advance(&self, time: Duration, rate: TickRate) -> Duration {
        let tick = rate.ticks_floor(time);
        // Relaxed: see `now`. One thread stores, and its time only grows.
        self.tick.store(tick, Ordering::Relaxed);
        rate.duration_ceil(tick.saturating_add(1)).saturating_sub(time)
    }
}

/// Returns how much of the time since the last wake counts, if the thread wanted to sleep for `wait`.
fn counted(passed: Duration, wait: Duration) -> Duration {
    passed.min(wait + DELAY_MAX)
}

/// Ends the thread when dropped.
///
/// It does not join, so that a drop waits for nothing and may happen on any thread.
struct Stopper {
    shared: Arc<Shared>,
    thread: Thread,
}

impl Drop for Stopper {
    fn drop(&mut self) {
        // Relaxed: unparking, which comes after, releases it to the thread.
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.unpark();
    }
}

/// The error of creating a [`CoarseClock`].
///
/// # Example
///
/// ```
/// use leasehold::clock::CoarseClock;
/// use std::time::Duration;
///
/// let error = CoarseClock::with_period(Duration::ZERO).unwrap_err();
/// assert!(error.to_string().contains("choose a period"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CoarseClockError {
    /// The period is out of range.
    Period {
        /// The requested period.
        requested: Duration,
    },
    /// The clock's thread could not be spawned.
    Thread {
        /// The kind of OS error.
        kind: io::ErrorKind,
    },
}

impl fmt::Display for CoarseClockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Period { requested } => write!(
                f,
                "a coarse clock cannot tick every {requested:?}: choose a period of {:?} to {:?}",
                CoarseClock::PERIOD_MIN,
                CoarseClock::PERIOD_MAX,
            ),
            Self::Thread { kind } => write!(
                f,
                "no thread for a coarse clock ({kind}): free some, or use a clock without a thread"
            ),
        }
    }
}

impl core::error::Error for CoarseClockError {}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
        let start = Instant::now();
        while !done() {
            assert!(start.elapsed() < LIMIT, "{what} in {LIMIT:?}");
            thread::sleep(Duration::from_micros(100));
        }
    }

    #[test]
    fn a_pause_does_not_count_and_a_delay_does() {
        let millis = Duration::from_millis;
        for (passed, expected) in
            [(0, 0), (1, 1), (70, 70), (101, 101), (102, 101), (3_600_000, 101)]
        {
            assert_eq!(counted(millis(passed), millis(1)), millis(expected), "{passed} ms");
        }
    }

    #[test]
    fn ticks_are_of_the_time_that_counted() {
        let (shared, rate) = (Shared::default(), TickRate::from_nanos(1_000_000).unwrap());
        let micros = Duration::from_micros;
        let advance = |elapsed| {
            let wait = shared.advance(micros(elapsed), rate);
            (shared.tick.load(Ordering::Relaxed), wait)
        };
        assert_eq!(advance(0), (0, micros(1000)));
        assert_eq!(advance(999), (0, micros(1)));
        assert_eq!(advance(1000), (1, micros(1000)));
        // One wake that comes 70 ms late.
        assert_eq!(advance(71_400), (71, micros(600)));
    }

    #[test]
    fn the_thread_advances_the_tick_and_never_past_the_time() {
        let period = Duration::from_millis(2);
        let start = Instant::now();
        let clock = CoarseClock::with_period(period).unwrap();
        let mut last = 0;
        wait_until("20 ticks", || {
            let now = clock.now();
            assert!(now >= last, "{now} after {last}");
            let passed = clock.rate().ticks_floor(start.elapsed());
            assert!(now <= passed, "tick {now} after {passed} periods");
            last = now;
            now >= 20
        });
    }

    #[test]
    fn clones_share_one_thread_and_the_last_one_ends_it() {
        let clock = CoarseClock::new().unwrap();
        let shared = Arc::downgrade(&clock.shared);
        let other = clock.clone();
        drop(clock);
        let seen = other.now();
        wait_until("a tick for the other clone", || other.now() > seen);
        drop(other);
        wait_until("the thread ended", || shared.upgrade().is_none());
    }

    /// Returns whether a thread that sleeps for a second ends well before that.
    fn ends_early() -> bool {
        let start = Instant::now();
        let clock = CoarseClock::with_period(CoarseClock::PERIOD_MAX).unwrap();
        let shared = Arc::downgrade(&clock.shared);
        // Long enough for the thread to be asleep.
        thread::sleep(Duration::from_millis(50));
        drop(clock);
        wait_until("the thread ended", || shared.upgrade().is_none());
        start.elapsed() < Duration::from_millis(900)
    }

    #[test]
    fn the_thread_ends_without_waiting_for_its_period() {
        // A busy machine may delay a thread by as much; it hardly does so each time.
        assert!((0..5).any(|_| ends_early()));
    }

    #[test]
    fn the_period_has_limits() {
        let (least, most) = (CoarseClock::PERIOD_MIN, CoarseClock::PERIOD_MAX);
        let nanosecond = Duration::from_nanos(1);
        for requested in [Duration::ZERO, least - nanosecond, most + nanosecond, Duration::MAX] {
            let refused = CoarseClock::with_period(requested).unwrap_err();
            assert_eq!(refused, CoarseClockError::Period { requested });
        }
        assert_eq!(CoarseClock::with_period(least).unwrap().rate().duration_ceil(1), least);
        assert_eq!(CoarseClock::with_period(most).unwrap().rate().duration_ceil(1), most);
    }
}
