//! Turns the growth of a histogram into single samples, as the recorder of the `metrics` crate takes nothing else.
//!
//! A histogram has a count for each bucket, and one sum. All new samples are placed at the same fraction of their buckets'
//! widths, which is chosen so that they add up to the growth of that sum.

use core::array;
use core::time::Duration;

use crate::counters::measures::{BOUNDS, BUCKETS};
use crate::monitor::histogram::Histogram;

/// What was recorded of one histogram.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The highest count of each bucket, and the highest sum.
    counts: [u64; BUCKETS],
    sum: Duration,
    /// The seconds of `sum` that no sample has yet. A snapshot can have a sample's time without its count, or the reverse,
    /// which makes this negative. Later samples make up for it.
    owed: f64,
}

impl Replay {
    /// Records the samples that no earlier snapshot had.
    pub(super) fn record_new(&mut self, snapshot: &Histogram, recorder: &::metrics::Histogram) {
        self.owed += snapshot.sum().saturating_sub(self.sum).as_secs_f64();
        self.sum = self.sum.max(snapshot.sum());
        let counts = snapshot.counts();
        let new: [u64; BUCKETS] = array::from_fn(|at| counts[at].saturating_sub(self.counts[at]));
        let ranges: [Range; BUCKETS] = array::from_fn(|at| Range::of(at, self.owed));

        let mut least_sum = 0.0;
        let mut widths = 0.0;
        for (range, new) in ranges.iter().zip(new) {
            least_sum += range.least * new as f64;
            widths += (range.most - range.least) * new as f64;
        }
        let fraction = if widths > 0.0 { (self.owed - least_sum) / widths } else { 0.0 };

        for (at, range) in ranges.iter().enumerate().filter(|(at, _)| new[*at] > 0) {
            let sample = range.at(fraction);
            recorder.record_many(sample, usize::try_from(new[at]).unwrap_or(usize::MAX));
            self.owed -= sample * new[at] as f64;
            self.counts[at] = counts[at];
        }
    }
}

/// The samples that an exporter puts into one bucket, in seconds. Both ends are included.
struct Range {
    least: f64,
    most: f64,
}

impl Range {
    /// Returns the range of a bucket. The last one has no bound, but no sample is longer than the `sum`.
    fn of(bucket: usize, sum: f64) -> Self {
        // A bound belongs to the bucket below it.
        let above = |bound: Duration| f64::from_bits(bound.as_secs_f64().to_bits() + 1);
        let least = bucket.checked_sub(1).map_or(0.0, |below| above(BOUNDS[below]));
        Self { least, most: BOUNDS.get(bucket).map_or(sum.max(least), Duration::as_secs_f64) }
    }

    /// Returns the sample at a fraction of the width, or the nearest one in the range.
    fn at(&self, fraction: f64) -> f64 {
        (self.least + fraction * (self.most - self.least)).clamp(self.least, self.most)
    }
}
