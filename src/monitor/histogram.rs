//! How many durations of each length there were.

use core::fmt;
use core::time::Duration;

use crate::clock::TickRate;
use crate::counters::measures::{BOUNDS, BUCKETS};

/// A histogram of durations. Its bucket bounds are 1, 2 and 5 times each power of ten, from 1 ms to 5000 s.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let table = LeaseTable::<u64>::builder().histograms().build()?;
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// lease.renew(Duration::from_secs(60))?;
///
/// let remaining = table.stats().renewal_remaining; // `Leases` have this, too.
/// println!("half of the renewals came with {:?} left, or less", remaining.quantile(0.5));
/// assert_eq!(remaining.count(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Histogram {
    counts: [u64; BUCKETS],
    sum: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], sum: Duration::ZERO }
    }
}

impl Histogram {
    pub(crate) fn plus(&self, other: &Self) -> Self {
        let counts = core::array::from_fn(|bucket| self.counts[bucket] + other.counts[bucket]);
        Self { counts, sum: self.sum.saturating_add(other.sum) }
    }

    /// Makes a histogram of what a table has measured: the number of values in each bucket, and their sum in ticks.
    pub(crate) fn new((counts, ticks): ([u64; BUCKETS], u64), rate: TickRate) -> Self {
        Self { counts, sum: rate.duration_floor(ticks) }
    }

    /// Adds a duration.
    #[cfg(feature = "leases")]
    pub(crate) fn record(&mut self, time: Duration) {
        // Most waits are short, and skip the search.
        let is_short = time <= BOUNDS[0];
        self.counts[if is_short { 0 } else { BOUNDS.partition_point(|bound| *bound < time) }] += 1;
        self.sum = self.sum.saturating_add(time);
    }

    /// Returns the number of durations in each bucket.
    #[cfg(feature = "metrics")]
    pub(crate) fn counts(&self) -> [u64; BUCKETS] {
        self.counts
    }

    /// Returns the number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of all durations.
    #[must_use]
    pub fn sum(&self) -> Duration {
        self.sum
    }

    /// Returns an upper bound for the quantile `q`: the median for 0.5, the maximum for 1. The result is a bucket
    /// bound, so it can be up to 2.5 times too high. It is zero for an empty histogram, and [`Duration::MAX`] above
    /// 5000 s.
    #[must_use]
    pub fn quantile(&self, q: f64) -> Duration {
        let count = self.count();
        if count == 0 {
            return Duration::ZERO;
        }
        let rank = ((q.clamp(0.0, 1.0) * count as f64).ceil() as u64).max(1);
        let found = self.buckets().find(|(_, count)| *count >= rank);
        found.map_or(Duration::MAX, |(bound, _)| bound)
    }

    /// Returns each bucket's upper bound and cumulative count. The last bound is [`Duration::MAX`].
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::metrics::Histogram;
    /// use std::time::Duration;
    ///
    /// let histogram = Histogram::default();
    /// assert_eq!(histogram.buckets().next(), Some((Duration::from_millis(1), 0)));
    /// assert_eq!(histogram.buckets().last(), Some((Duration::MAX, 0)));
    /// ```
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        let bounds = BOUNDS.into_iter().chain([Duration::MAX]);
        let counts = self.counts.into_iter().scan(0, |sum, count| {
            *sum += count;
            Some(*sum)
        });
        bounds.zip(counts)
    }
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Histogram")
            .field("count", &self.count())
            .field("sum", &self.sum)
            .field("median", &self.quantile(0.5))
            .finish_non_exhaustive()
    }
}
