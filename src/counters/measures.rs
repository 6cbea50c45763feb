//! How long things took, in histograms.
//!
//! Hand-overs, the ends of expired leases, heartbeats and renewals add to them. Each thread writes its own part.
//! A table that measures nothing has no histograms, and its paths find that by one load.

use core::cell::Cell;
use core::time::Duration;

use crossbeam_utils::CachePadded;

use super::recent::{Owner, RecentBucket, Totals};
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
    /// The same for a lease in the index. Each sample also counts as a renewal, so that a heartbeat updates no counter.
    Heartbeat,
}

const MEASURES: usize = Measure::Heartbeat as usize + 1;

thread_local! {
    /// The threads of a model share this. Their numbers differ, so none uses the entry of another.
    static RECENT: [Cell<RecentBucket>; MEASURES] = const { [const { Cell::new(RecentBucket::NONE) }; MEASURES] };
}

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
    owner: Owner,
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
            owner: Owner::new(),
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
        let recent = RECENT.with(|all| all[what as usize].get());
        // SAFETY: the totals of this owner are in `self.own`, whose values live as long as `self`.
        let is_added = unsafe { recent.try_add(self.owner, ticks) };
        if !is_added {
            self.add_to_other_bucket(what, ticks);
        }
    }

    /// Adds a time to the calling thread's part, and makes its bucket the recent one.
    #[cold]
    #[inline(never)]
    fn add_to_other_bucket(&self, what: Measure, ticks: u64) {
        let Some(parts) = self.own.get() else { return self.add_first(what, ticks) };
        let part = &parts[what as usize];
        let bucket = self.bucket(ticks);
        let totals = Totals { count: &part.counts[bucket], sum: &part.ticks };
        totals.add(ticks);

        let start = bucket.checked_sub(1).map_or(0, |previous| self.bounds[previous] + 1);
        let recent = RecentBucket::new(self.owner, start..=self.bounds[bucket], totals);
        RECENT.with(|all| all[what as usize].set(recent));
    }

    /// Creates the calling thread's parts and adds to them. A thread that is ending adds to the shared ones.
    #[cold]
    #[inline(never)]
    fn add_first(&self, what: Measure, ticks: u64) {
        if self.own.get_or_create().is_some() {
            return self.add_to_other_bucket(what, ticks);
        }
        let part = &self.shared[what as usize];
        // Relaxed, both: no decision depends on these counts.
        part.counts[self.bucket(ticks)].fetch_add(1, Ordering::Relaxed);
        part.ticks.fetch_add(ticks, Ordering::Relaxed);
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
                // Relaxed: as in `Totals::add`.
                *sum += count.load(Ordering::Relaxed);
            }
            // Relaxed: as in `Totals::add`.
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
    use crate::sync::std_arc::Arc;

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

    fn total(measures: &Measures) -> (u64, u64) {
        let (counts, ticks) = measures.read(Measure::Heartbeat);
        (counts.iter().sum(), ticks)
    }

    #[test]
    fn tables_that_take_turns_on_a_thread_keep_their_own_times() {
        let rate = ManualClock::new().rate();
        let lasting = Measures::new(rate);
        for round in 1..=3 {
            // It has the address of its predecessor.
            let brief = Measures::new(rate);
            brief.add(Measure::Heartbeat, 5);
            lasting.add(Measure::Heartbeat, 7);
            brief.add(Measure::Heartbeat, 5);
            assert_eq!(total(&brief), (2, 10));
            assert_eq!(total(&lasting), (round, 7 * round));
        }
    }

    /// Another thread may own the part by then, and the two would overwrite each other's counts.
    #[test]
    #[cfg(target_os = "linux")]
    fn an_exiting_thread_leaves_its_former_part_alone() {
        struct AddsWhenDropped(Arc<Measures>);

        impl Drop for AddsWhenDropped {
            fn drop(&mut self) {
                self.0.add(Measure::Heartbeat, 5);
            }
        }

        thread_local! {
            static LAST: Cell<Option<AddsWhenDropped>> = const { Cell::new(None) };
        }

        let measures = Arc::new(Measures::new(ManualClock::new().rate()));
        let shared = measures.clone();
        let thread = std::thread::spawn(move || {
            // Destructors run in reverse order, so this one follows that of the thread's number.
            LAST.set(Some(AddsWhenDropped(shared.clone())));
            shared.add(Measure::Heartbeat, 5);
        });
        thread.join().unwrap();
        assert_eq!(total(&measures), (2, 10));
        // Relaxed: the thread was joined.
        assert_eq!(measures.shared[Measure::Heartbeat as usize].ticks.load(Ordering::Relaxed), 5);
    }
}
