//! The default admission policy: decides whether a table grows to retain keys that were used only once.
//!
//! Request and job ids never return, so retaining them only costs memory and cache misses. A key is therefore *on
//! probation* until its second grant, and a full page evicts such keys instead of splitting, much as S3-FIFO drops
//! entries from its small queue.
//!
//! That rule alone would never admit a large recurring set, whose keys are all evicted before their second use. So the
//! table keeps fingerprints of a sample of the keys that it inserts. While more than a quarter of the sampled
//! insertions repeat a recent one, probation is suspended and the table grows. Below that share, reinsertions add at
//! most a third to the insertions that new keys need anyway.
//!
//! All state here is a hint. Evicting an idle key is always safe, so a lost update only affects speed and memory.

use crate::mem::boxed::boxed_slice;
use crate::sync::std_atomic::{AtomicBool, AtomicU8, AtomicU16, Ordering};
use crate::sync::std_once::OnceLock;
use crate::table::store::hash::Hash;
use crate::table::store::word::TAG_BITS;

/// Models and fuzz targets use few keys, and must reach every branch with them.
const SCALED_DOWN: bool = cfg!(any(leasehold_loom, fuzzing));
/// A table grows to this many pages before probation applies. They fit in a core's L2 cache.
const FREE_PAGES: u64 = if SCALED_DOWN { 1 } else { 64 };
/// One key in this many is sampled. The hash selects it, so all insertions of that key are seen.
const SAMPLE: u64 = if SCALED_DOWN { 1 } else { 64 };
/// A quarter of the fingerprints survive `1.4 * FINGERPRINTS * SAMPLE` insertions, which makes about five million keys
/// the largest cycle that is detected.
const FINGERPRINTS: usize = if SCALED_DOWN { 1 << 8 } else { 1 << 16 };
/// A repeated insertion adds this much to the score, and a new key subtracts 1.
const REPEAT_WEIGHT: u16 = 3;
/// Probation is suspended from this score on. Occasional repeats among new keys do not reach it.
const SCORE_ADMIT: u16 = 32;
/// Limits how many new keys are still admitted after the repeats stop.
const SCORE_MAX: u16 = 2 * SCORE_ADMIT;

pub(crate) struct Admission {
    /// The number of pages to which a shard grows before probation applies.
    free_pages: u64,
    /// The retention, in ticks. Growing would not help a key that returns later than that.
    period: u64,
    /// Whether keys that return suspend probation.
    admits_repeats: bool,
    /// Allocated by the first eviction, so that most tables never pay for it.
    history: OnceLock<Box<History>>,
    /// Elects the thread that fills `history`, so that no other thread blocks on it.
    is_history_claimed: AtomicBool,
}

struct History {
    /// A direct-mapped cache. Each entry is the sum of some hash bits and the number of the insertion's period.
    /// One new key in 128 matches by chance, which is far below the share that suspends probation.
    fingerprints: Box<[AtomicU8]>,
    score: AtomicU16,
}

impl Admission {
    /// Creates the policy of a table with an explicit retention, which retains every key.
    pub(crate) fn unconditional() -> Self {
        Self::new(u64::MAX, 1)
    }

    /// Creates the default policy for a table whose shards start with `1 << depth` pages each.
    pub(crate) fn by_reuse(shards: usize, depth: u32, retention: u64) -> Self {
        // Keys spread unevenly, so some pages split before the table reaches its initial capacity.
        let for_capacity = (1 << depth) * 5 / 4;
        Self::new((FREE_PAGES / shards as u64).max(for_capacity), retention.max(1))
    }

    /// Creates the policy of a table whose retention is too long to grow for keys that return.
    pub(crate) fn only_in_use(shards: usize, depth: u32) -> Self {
        Self { admits_repeats: false, ..Self::by_reuse(shards, depth, 1) }
    }

    fn new(free_pages: u64, period: u64) -> Self {
        let is_history_claimed = AtomicBool::new(false);
        Self {
            free_pages,
            period,
            admits_repeats: true,
            history: OnceLock::new(),
            is_history_claimed,
        }
    }

    /// Returns whether the retention is explicit, so that no key is on probation.
    #[inline]
    pub(crate) fn is_unconditional(&self) -> bool {
        self.free_pages == u64::MAX
    }

    /// Returns whether a shard with this many pages may split one to retain keys that are on probation.
    pub(crate) fn would_admit(&self, pages: u64) -> bool {
        pages < self.free_pages || self.history.get().is_some() && !self.is_evicting()
    }

    /// Like [`would_admit`](Self::would_admit), for a caller that otherwise evicts those keys. Insertions are sampled from
    /// the first such eviction on.
    pub(crate) fn admits(&self, pages: u64) -> bool {
        if self.would_admit(pages) {
            return true;
        }
        if self.history.get().is_some() {
            return false;
        }
        // Relaxed: this only elects a thread; the `OnceLock` publishes the history.
        if !self.is_history_claimed.swap(true, Ordering::Relaxed) {
            let count = if self.admits_repeats { FINGERPRINTS } else { 0 };
            let fingerprints = boxed_slice(count, &|_| AtomicU8::new(0));
            self.history.get_or_init(|| Box::new(History { fingerprints, score: 0.into() }));
        }
        false
    }

    /// Returns whether keys on probation have been evicted, and few of them return.
    pub(crate) fn is_evicting(&self) -> bool {
        // Relaxed: a stale score only changes which idle keys are retained.
        self.history
            .get()
            .is_some_and(|history| history.score.load(Ordering::Relaxed) < SCORE_ADMIT)
    }

    /// Records the insertion of a key at the clock tick `now`.
    #[inline]
    pub(crate) fn record_insertion(&self, hash: Hash, now: u64) {
        // The bits above the tag select neither the slot nor, in practice, the page.
        if (hash.bits() >> TAG_BITS).trailing_zeros() >= SAMPLE.ilog2() {
            self.sample(hash, now);
        }
    }

    #[cold]
    fn sample(&self, hash: Hash, now: u64) {
        let Some(history) = self.history.get().filter(|_| self.admits_repeats) else { return };
        let index = ((hash.bits() >> TAG_BITS) / SAMPLE) as usize % FINGERPRINTS;
        let fingerprint = hash.bits().wrapping_add(now / self.period) as u8;
        // Relaxed, both: a lost update only skews the sample.
        let previous = history.fingerprints[index].swap(fingerprint, Ordering::Relaxed);
        let score = history.score.load(Ordering::Relaxed);
        let next = match fingerprint.wrapping_sub(previous) {
            // The same key was inserted in this period or the previous one.
            0 | 1 => (score + REPEAT_WEIGHT).min(SCORE_MAX),
            _ => score.saturating_sub(1),
        };
        if next != score {
            // Relaxed: a hint. A steady workload holds the score at one end, and so never writes this shared line.
            history.score.store(next, Ordering::Relaxed);
        }
    }

    /// Returns the heap memory in use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.history.get().map_or(0, |history| size_of_val(&*history.fingerprints))
    }
}
