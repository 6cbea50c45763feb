//! How long things took, in histograms.
//!
//! Only slow paths add to them: hand-overs, the ends of expired leases, and renewals under a pin. A table that measures
//! nothing has no histograms, and these paths find that by one load.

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
    own: PerThread<CachePadded<[Part; MEASURES]>>,
    /// The parts of threads that are ending.
    shared: [Part; MEASURES],
}

impl Measures {
    pub(crate) fn new(rate: TickRate) -> Self {
        Self {
            bounds: BOUNDS.map(|bound| rate.ticks_floor(bound)),
            own: PerThread::new(),
            shared: Default::default(),
        }
    }

    #[inline(never)]
    pub(crate) fn add(&self, what: Measure, ticks: u64) {
        let own = self.own.get().or_else(|| self.own.get_or_create());
        let part = &own.map_or(&self.shared, |own| own)[what as usize];
        // A linear search: only short times can be frequent.
        let bucket = self.bounds.iter().take_while(|bound| **bound < ticks).count();
        // Relaxed, both: no decision depends on these figures.
        part.counts[bucket].fetch_add(1, Ordering::Relaxed);
        part.ticks.fetch_add(ticks, Ordering::Relaxed);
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
