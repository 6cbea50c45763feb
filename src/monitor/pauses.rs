//! The pauses of the process, for choosing a term.

use core::fmt;
use core::time::Duration;
use std::time::Instant;
use std::{io, thread};

use crate::sync::Mutex;
use crate::sync::spawn_os_thread;
use crate::sync::std_arc::{Arc, Weak};

/// How long the thread sleeps between two measurements.
const INTERVAL: Duration = Duration::from_millis(10);
/// Each doubling of the length has 8 buckets, so a bucket's pauses differ by an eighth at most.
const BUCKETS: usize = 496;

/// Measures process pauses, to help you choose a term (TTL).
///
/// A healthy worker loses its lease if it is paused or descheduled for longer than the term. How often that happens
/// depends on the deployment, so run this monitor there, under load, for about a day. See [choosing a
/// term](crate::docs::terms).
///
/// A background thread repeatedly sleeps for 10 ms and records how late it wakes, so it underestimates a pause by up to
/// 10 ms. The samples take a constant 4 KB. The thread stops when the monitor is dropped.
///
/// # What is not measured
///
/// - A task that does not run because another task blocks its runtime's thread.
/// - The time in which the machine was suspended, where [`Instant`] leaves it out, as on Linux.
///
/// # Example
///
/// ```
/// use leasehold::PauseMonitor;
/// use std::time::Duration;
///
/// let pauses = PauseMonitor::start()?; // When the program starts.
///
/// // Later, in a log line or a metric:
/// println!("longest pause: {:?}", pauses.longest());
/// println!("leases of 2 s that it would have cost: {}", pauses.longer_than(Duration::from_secs(2)));
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct PauseMonitor {
    pauses: Arc<Mutex<Pauses>>,
}

impl PauseMonitor {
    /// Starts the monitor's thread.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub fn start() -> io::Result<Self> {
        let pauses = Arc::new(Mutex::new(Pauses::default()));
        // Taken here, so that a pause before the thread's first step counts.
        let (monitored, start) = (Arc::downgrade(&pauses), Instant::now());
        spawn_os_thread("leasehold-pauses", Box::new(move || measure(&monitored, start)))?;
        Ok(Self { pauses })
    }

    /// Returns the longest pause so far.
    #[must_use]
    pub fn longest(&self) -> Duration {
        self.pauses.lock().longest
    }

    /// Returns the number of pauses longer than `limit`. With a term as the limit, these would have expired even a
    /// freshly renewed lease.
    ///
    /// Pauses that are shorter than `limit` by up to an eighth may be counted, too.
    #[must_use]
    pub fn longer_than(&self, limit: Duration) -> u64 {
        self.pauses.lock().longer_than(limit)
    }

    /// Returns a term that would have survived all pauses so far: 2 × (longest pause + `longest_step`), and at least
    /// one second. A step is the work between two renewals.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::PauseMonitor;
    /// use std::time::Duration;
    ///
    /// let pauses = PauseMonitor::start()?;
    /// let term = pauses.suggested_term(Duration::from_secs(3));
    /// assert!(term >= Duration::from_secs(6));
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[must_use]
    pub fn suggested_term(&self, longest_step: Duration) -> Duration {
        self.pauses.lock().suggested_term(longest_step)
    }
}

impl fmt::Debug for PauseMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PauseMonitor").field("longest", &self.longest()).finish_non_exhaustive()
    }
}

/// Measures until the monitor is dropped.
fn measure(monitored: &Weak<Mutex<Pauses>>, start: Instant) {
    let mut last = start;
    while let Some(pauses) = monitored.upgrade() {
        thread::sleep(INTERVAL);
        let now = Instant::now();
        pauses.lock().note((now - last).saturating_sub(INTERVAL));
        last = now;
    }
}

/// The lengths of all pauses so far, in buckets.
struct Pauses {
    longest: Duration,
    counts: [u64; BUCKETS],
}

impl Default for Pauses {
    fn default() -> Self {
        Self { longest: Duration::ZERO, counts: [0; BUCKETS] }
    }
}

impl Pauses {
    fn note(&mut self, pause: Duration) {
        self.longest = self.longest.max(pause);
        self.counts[bucket(pause)] += 1;
    }

    fn longer_than(&self, limit: Duration) -> u64 {
        if limit >= self.longest {
            return 0;
        }
        self.counts[bucket(limit)..].iter().sum()
    }

    fn suggested_term(&self, longest_step: Duration) -> Duration {
        let together = self.longest.saturating_add(longest_step);
        together.saturating_mul(2).max(Duration::from_secs(1))
    }
}

/// Returns the bucket of a pause: the place of its highest bit in microseconds, and the three bits below.
fn bucket(pause: Duration) -> usize {
    let micros = u64::try_from(pause.as_micros()).unwrap_or(u64::MAX);
    let shift = micros.max(8).ilog2() - 3;
    // `micros >> shift` is less than 16.
    shift as usize * 8 + (micros >> shift) as usize
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    fn pauses(millis: impl IntoIterator<Item = u64>) -> Pauses {
        let mut pauses = Pauses::default();
        millis.into_iter().for_each(|length| pauses.note(Duration::from_millis(length)));
        pauses
    }

    #[test]
    fn buckets_are_in_order_and_an_eighth_wide() {
        let eighths = (3..64).flat_map(|power| (8..16).map(move |eighth| eighth << (power - 3)));
        let buckets = eighths.map(|micros| bucket(Duration::from_micros(micros)));
        assert!(buckets.eq(8..BUCKETS));
        assert_eq!(bucket(Duration::ZERO), 0);
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
    }

    #[test]
    fn pauses_that_cost_a_lease_are_counted() {
        let pauses = pauses([1, 1, 1, 80, 700, 2_500]);
        let longer_than = |millis| pauses.longer_than(Duration::from_millis(millis));
        assert_eq!([0, 20, 100, 1_000, 2_500, 60_000].map(longer_than), [6, 3, 2, 1, 0, 0]);
    }

    #[test]
    fn a_count_leaves_no_longer_pause_out() {
        let pauses = pauses(1..=5_000);
        for limit in 1..=5_000 {
            let count = pauses.longer_than(Duration::from_millis(limit));
            let exact = 5_000 - limit;
            assert!((exact..=exact + limit / 8 + 1).contains(&count), "{limit}: {count}");
        }
    }

    #[test]
    fn a_suggested_term_survives_the_longest_pause_and_step() {
        let step = Duration::from_secs(3);
        assert_eq!(pauses([2_000]).suggested_term(step), Duration::from_secs(10));
        assert_eq!(pauses([]).suggested_term(Duration::ZERO), Duration::from_secs(1));
        assert_eq!(pauses([1]).suggested_term(Duration::MAX), Duration::MAX);
    }

    #[test]
    fn the_thread_ends_with_the_monitor() {
        let monitor = PauseMonitor::start().unwrap();
        let pauses = Arc::downgrade(&monitor.pauses);
        drop(monitor);
        while pauses.strong_count() > 0 {
            thread::yield_now();
        }
    }

    #[test]
    fn a_pause_is_measured_from_the_last_step() {
        let start = Instant::now();
        let monitor = PauseMonitor::start().unwrap();
        while monitor.pauses.lock().counts.iter().sum::<u64>() < 10 {
            thread::yield_now();
        }
        // The rest of the time is sleep.
        assert!(monitor.longest() + INTERVAL * 9 <= start.elapsed());
    }
}
