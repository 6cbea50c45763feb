//! How long things took, in histograms.
//!
//! Hand-overs, the ends of expired leases, and renewals under a pin add to them. Each thread writes its own part. A table
//! that measures nothing has no histograms, and these paths find that by one load.

use core::time::Duration;

use crossbeam_utils::CachePadded;

use crate::clock::TickRate;
use crate::sync::per_thread::PerThread;
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// What a table measures.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Measure {
    /// How long a request waited until it was granted.
    WaitDuration,
    /// How long after its deadline an expired lease was ended.
    ExpirationDelay,
    /// How long a lease was still valid when it was renewed.
    RenewalRemaining,
}

const MEASURES: usize = Measure::RenewalRemaining as usize + 1;

/// The upper bounds of the buckets: 1, 2 and 5 times each power of ten from a millisecond to 5000 seconds. One more
/// bucket has what is longer.
pub(crate) const BOUNDS: [Duration; 21] = {
    let mut bounds = [Duration::ZERO; 21];
    let (mut at, mut power) = (0, 1);
    while at < bounds.len() {
        bounds[at] = Duration::from_millis(power);
        bounds[at + 1] = Duration::from_millis(2 * power);
        bounds[at + 2] = Duration::from_millis(5 * power);
        (at, power) = (at + 3, 10 * power);
    }
    bounds
};

/// The number of buckets of a histogram.
pub(crate) const BUCKETS: usize = BOUNDS.len() + 1;

/// One thread's part of a histogram.
#[derive(Default)]
struct Part {
    counts: [AtomicU64; BUCKETS],
    /// The sum of what was added, in ticks.
    ticks: AtomicU64,
    /// The bucket that the thread has added to last, the shortest time in it, and the number of times in it.
    recent_bucket: AtomicU64,
    recent_start: AtomicU64,
    recent_width: AtomicU64,
}

impl Part {
    /// Adds a time to a bucket, on the thread that owns the part.
    #[inline(always)]
    fn add(&self, bucket: usize, ticks: u64) {
        let count = &self.counts[bucket];
        // Relaxed, all: no decision depends on these counts, and no other thread writes them.
        count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.ticks.store(self.ticks.load(Ordering::Relaxed).wrapping_add(ticks), Ordering::Relaxed);
    }
}

/// One thread's parts of all histograms. It stays on that thread.
pub(crate) struct OwnMeasures<'a> {
    all: &'a Measures,
    parts: &'a [Part; MEASURES],
}

impl OwnMeasures<'_> {
    #[inline(always)]
    pub(crate) fn add(self, what: Measure, ticks: u64) {
        let part = &self.parts[what as usize];
        // Relaxed: only this thread uses these fields.
        let read = |field: &AtomicU64| field.load(Ordering::Relaxed);
        // Successive times are mostly alike. Then the address of the count does not have to wait for the clock.
        if ticks.wrapping_sub(read(&part.recent_start)) >= read(&part.recent_width) {
            return self.all.add_to_other_bucket(part, ticks);
        }
        part.add(read(&part.recent_bucket) as usize, ticks);
    }
}

/// The histograms of a table.
pub(crate) struct Measures {
    /// [`BOUNDS`] in ticks, and `u64::MAX` for the last bucket.
    bounds: [u64; BUCKETS],
    /// For each number of leading zeros, the bucket of the shortest time that has so many.
    first_buckets: [u8; 65],
    own: PerThread<CachePadded<[Part; MEASURES]>>,
    /// The parts of threads that are ending.
    shared: [Part; MEASURES],
}

impl Measures {
    pub(crate) fn new(rate: TickRate) -> Self {
        let bound = |bucket| BOUNDS.get(bucket).map_or(u64::MAX, |it| rate.ticks_floor(*it));
        let bounds: [u64; BUCKETS] = core::array::from_fn(bound);
        let first_bucket = |zeros: usize| {
            let shortest = (1_u64 << 63).checked_shr(zeros as u32).unwrap_or(0);
            bounds.partition_point(|bound| *bound < shortest) as u8
        };
        Self {
            bounds,
            first_buckets: core::array::from_fn(first_bucket),
            own: PerThread::new(),
            shared: Default::default(),
        }
    }

    #[inline(never)]
    pub(crate) fn add(&self, what: Measure, ticks: u64) {
        self.add_inline(what, ticks);
    }

    /// Like [`add`](Self::add), for a hot path of a table that always measures.
    #[inline(always)]
    pub(crate) fn add_inline(&self, what: Measure, ticks: u64) {
        match self.mine() {
            Some(own) => own.add(what, ticks),
            None => self.add_first(what, ticks),
        }
    }

    /// Returns the calling thread's parts. Returns `None` if the thread has not needed them yet, or is ending.
    #[inline(always)]
    pub(crate) fn mine(&self) -> Option<OwnMeasures<'_>> {
        self.own.get().map(|parts| OwnMeasures { all: self, parts })
    }

    /// Creates the calling thread's parts and adds to them. A thread that is ending adds to the shared ones.
    #[cold]
    fn add_first(&self, what: Measure, ticks: u64) {
        if let Some(parts) = self.own.get_or_create() {
            return OwnMeasures { all: self, parts }.add(what, ticks);
        }
        let part = &self.shared[what as usize];
        // Relaxed, both: no decision depends on these counts.
        part.counts[self.bucket(ticks)].fetch_add(1, Ordering::Relaxed);
        part.ticks.fetch_add(ticks, Ordering::Relaxed);
    }

    /// Adds a time to the calling thread's part, and makes its bucket the recent one.
    #[cold]
    #[inline(never)]
    fn add_to_other_bucket(&self, part: &Part, ticks: u64) {
        let bucket = self.bucket(ticks);
        let start = bucket.checked_sub(1).map_or(0, |previous| self.bounds[previous] + 1);
        let width = (self.bounds[bucket] - start).saturating_add(1);
        // Relaxed, all: only this thread uses these fields.
        part.recent_bucket.store(bucket as u64, Ordering::Relaxed);
        part.recent_start.store(start, Ordering::Relaxed);
        part.recent_width.store(width, Ordering::Relaxed);
        part.add(bucket, ticks);
    }

    #[inline(always)]
    fn bucket(&self, ticks: u64) -> usize {
        let mut bucket = usize::from(self.first_buckets[ticks.leading_zeros() as usize]);
        // Each bound is about twice the previous one or more, so this rarely takes a second step.
        while self.bounds[bucket] < ticks {
            bucket += 1;
        }
        bucket
    }

    /// Returns the number of values in each bucket, and the sum of all values in ticks.
    pub(crate) fn read(&self, what: Measure) -> ([u64; BUCKETS], u64) {
        let (mut counts, mut ticks) = ([0; BUCKETS], 0u64);
        let mut add_up = |part: &Part| {
            for (sum, count) in counts.iter_mut().zip(&part.counts) {
                // Relaxed: as in `add`.
                *sum += count.load(Ordering::Relaxed);
            }
            // Relaxed: as in `add`.
            ticks = ticks.wrapping_add(part.ticks.load(Ordering::Relaxed));
        };
        add_up(&self.shared[what as usize]);
        self.own.for_each(|parts| add_up(&parts[what as usize]));
        (counts, ticks)
    }

    /// Returns the memory that the histograms take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.own.bytes()
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;
    use crate::clock::{Clock, ManualClock};

    #[test]
    fn a_time_beside_a_bound_finds_its_bucket_after_any_other() {
        let rate = ManualClock::new().rate();
        let bounds = BOUNDS.map(|bound| rate.ticks_floor(bound));
        let mut times = vec![0, u64::MAX];
        times.extend(bounds.iter().flat_map(|bound| [*bound, bound + 1]));
        let measures = Measures::new(rate);
        let mut expected = [0; BUCKETS];
        for &first in &times {
            for &second in &times {
                for ticks in [first, second] {
                    measures.add(Measure::WaitDuration, ticks);
                    expected[bounds.iter().filter(|bound| **bound < ticks).count()] += 1;
                }
                assert_eq!(measures.read(Measure::WaitDuration).0, expected, "{first}, {second}");
            }
        }
    }
}
