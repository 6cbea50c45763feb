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
}

/// The histograms of a table.
pub(crate) struct Measures {
    /// [`BOUNDS`] in ticks.
    bounds: [u64; BOUNDS.len()],
    /// For each number of leading zeros, the bucket of the shortest time that has so many.
    first_buckets: [u8; 65],
    own: PerThread<CachePadded<[Part; MEASURES]>>,
    /// The parts of threads that are ending.
    shared: [Part; MEASURES],
}

impl Measures {
    pub(crate) fn new(rate: TickRate) -> Self {
        let bounds = BOUNDS.map(|bound| rate.ticks_floor(bound));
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
        let own = self.own.get().or_else(|| self.own.get_or_create());
        let Some(own) = own else { return self.add_shared(what, ticks) };
        let part = &own[what as usize];
        let count = &part.counts[self.bucket(ticks)];
        // Relaxed, all: no decision depends on these counts, and no other thread writes them.
        count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        part.ticks.store(part.ticks.load(Ordering::Relaxed).wrapping_add(ticks), Ordering::Relaxed);
    }

    #[cold]
    fn add_shared(&self, what: Measure, ticks: u64) {
        let part = &self.shared[what as usize];
        // Relaxed, both: no decision depends on these counts.
        part.counts[self.bucket(ticks)].fetch_add(1, Ordering::Relaxed);
        part.ticks.fetch_add(ticks, Ordering::Relaxed);
    }

    #[inline(always)]
    fn bucket(&self, ticks: u64) -> usize {
        let mut bucket = usize::from(self.first_buckets[ticks.leading_zeros() as usize]);
        // Each bound is about twice the previous one or more, so this rarely takes a second step.
        while self.bounds.get(bucket).is_some_and(|bound| *bound < ticks) {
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
