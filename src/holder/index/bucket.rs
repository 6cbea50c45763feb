//! A bucket of the index: one cache line with two cells, the counts of the table's users, and the token counters.

use super::cell::{has_other_key, peek};
use super::key_hash::{BUCKET_BITS, Count, KeyHash};
use crate::id::Token;
use crate::sync::atomic::{AtomicU64, Ordering};

pub(super) const IS_MODEL: bool = cfg!(any(leasehold_loom, leasehold_shuttle));
/// 128 KiB. With 512 keys held, 3 % of new ones find both of their cells taken.
pub(super) const BUCKETS: usize = if IS_MODEL {
    1
} else if cfg!(leasehold_tiny) {
    2
} else {
    1 << BUCKET_BITS
};
/// The largest value of a counter in [`Bucket::counts`], which has two bits.
const COUNT_MAX: u64 = 0b11;
/// The lowest bit of each such counter.
const LOW_BITS: u64 = u64::MAX / COUNT_MAX;
/// One request in [`Bucket::spilled`].
const ONE_SPILLED: u64 = 1 << 32;
/// A request that finds both cells taken evicts one lease after so many others have used the table, or at once if the bucket
/// is [crowded](Bucket::is_crowded).
const EVICT_EVERY: u64 = 4;

#[derive(Default)]
#[repr(C)]
pub(super) struct Bucket {
    /// The address of a roster slot with a tag, or 0. Only the thread that ends or promotes its occupant changes it.
    pub(super) cells: [AtomicU64; 2],
    /// The tokens drawn by the occupants of each cell. Only the occupant writes it, so that needs no read-modify-write.
    short_draws: [AtomicU64; 2],
    /// The tokens drawn by readers, and for leases in an annex or in the table. A token is the sum of all three.
    shared_draws: AtomicU64,
    /// A counting Bloom filter of the requests and leases that use the table. Each raises two counters in one word.
    counts: [AtomicU64; 2],
    /// Those that found a counter full: their number from [`ONE_SPILLED`] on, and below it a mark for each one's hash. The
    /// marks stay until the last one has left.
    spilled: AtomicU64,
}

const _: () = assert!(IS_MODEL || size_of::<Bucket>() == 64);

/// Returns the word of a key's counters.
#[inline(always)]
fn word(hash: KeyHash) -> usize {
    (hash.counter() / 32) as usize
}

/// Returns the position of a key's first counter in its word.
#[inline(always)]
fn shift(hash: KeyHash) -> u32 {
    hash.counter() % 32 * 2
}

/// Returns the lowest bit of both of a key's counters.
#[inline(always)]
fn ones(hash: KeyHash) -> u64 {
    (1 | 1_u64 << (2 * hash.counter_distance())).rotate_left(shift(hash))
}

#[inline(always)]
fn spill_mark(hash: KeyHash) -> u64 {
    1 << (hash.counter() % 32)
}

/// Returns whether both of a key's counters are raised, or its mark among the spilled is set.
#[inline(always)]
fn is_in(hash: KeyHash, counts: u64, spilled: u64) -> bool {
    // Keeps this off the straight path. A real call would make that path save registers.
    #[cold]
    #[inline(always)]
    fn unlikely() {}
    unlikely();
    (counts | counts >> 1) & ones(hash) == ones(hash) || spilled & spill_mark(hash) != 0
}

#[inline(always)]
fn token(draws: u64) -> Token {
    Token::new(draws).expect("a bucket draws fewer than 2^64 tokens")
}

impl Bucket {
    // ---- counts ----

    /// Returns whether a request or lease on a key may be counted here.
    #[inline(always)]
    pub(super) fn is_counted(&self, hash: KeyHash) -> bool {
        // SeqCst: pairs with the CAS in `count`, and acquires what a request did before its `uncount`.
        let counts = self.counts[word(hash)].load(Ordering::SeqCst);
        // SeqCst: the same.
        let spilled = self.spilled.load(Ordering::SeqCst);
        // Nearly always the key's first counter is 0 and nothing has spilled, which one branch decides.
        let first_count = counts >> shift(hash) & COUNT_MAX;
        first_count | spilled != 0 && is_in(hash, counts, spilled)
    }

    /// Raises a key's count, and returns what must be undone.
    #[inline]
    pub(super) fn count(&self, hash: KeyHash) -> Count {
        // Raise both of the key's counters, unless one is saturated.
        let raise = |counts: u64| {
            let saturated = counts & counts >> 1;
            (saturated & ones(hash) == 0).then(|| counts + ones(hash))
        };
        // SeqCst: comes before the request reads the cells. Relaxed on failure.
        if self.counts[word(hash)].fetch_update(Ordering::SeqCst, Ordering::Relaxed, raise).is_ok()
        {
            return Count::Bucket(hash);
        }

        // Count the request in the overflow word instead.
        let spill = |spilled: u64| Some((spilled + ONE_SPILLED) | spill_mark(hash));
        // SeqCst, Relaxed: the same.
        let _ = self.spilled.fetch_update(Ordering::SeqCst, Ordering::Relaxed, spill);
        Count::Spilled(hash)
    }

    /// Undoes a [`Count::Bucket`].
    #[inline]
    pub(super) fn uncount(&self, hash: KeyHash) {
        // Release: the next indexed lease sees the work and the draw of this one.
        self.counts[word(hash)].fetch_sub(ones(hash), Ordering::Release);
    }

    /// Undoes a [`Count::Spilled`].
    #[inline]
    pub(super) fn unspill(&self) {
        // The last request to leave also clears the marks.
        let leave = |all: u64| Some(if all < 2 * ONE_SPILLED { 0 } else { all - ONE_SPILLED });
        // Release: as in `uncount`. Relaxed on failure.
        let _ = self.spilled.fetch_update(Ordering::Release, Ordering::Relaxed, leave);
    }

    // ---- tokens ----

    /// Draws a token for the occupant of a cell, which has acquired the draws of all earlier leases on its key.
    #[inline(always)]
    pub(super) fn draw_for(&self, side: usize) -> Token {
        // Relaxed, all: only the occupant writes its counter.
        let own = self.short_draws[side].load(Ordering::Relaxed) + 1;
        self.short_draws[side].store(own, Ordering::Relaxed);
        let others = self.short_draws[side ^ 1].load(Ordering::Relaxed)
            + self.shared_draws.load(Ordering::Relaxed);
        token(own + others)
    }

    /// Draws a token by CAS, for any lease on a key of the bucket.
    #[inline(always)]
    pub(super) fn draw(&self) -> Token {
        let mut indexed = 0;
        // The other counters are read between the load and the CAS. So the next draw reads them or later values.
        let draw = |drawn| {
            // Relaxed: the CAS releases these reads, and the next draw's load acquires them.
            indexed = self.short_draws.iter().map(|draws| draws.load(Ordering::Relaxed)).sum();
            Some(drawn + 1)
        };
        // AcqRel, Acquire: also, if a successor has drawn first, the caller then finds that its own lease was replaced.
        let (Ok(drawn) | Err(drawn)) =
            self.shared_draws.fetch_update(Ordering::AcqRel, Ordering::Acquire, draw);
        token(indexed + drawn + 1)
    }

    // ---- hints ----

    /// Returns the number of tokens that were drawn.
    pub(super) fn draws(&self) -> u64 {
        self.short_draws.iter().map(peek).sum::<u64>() + peek(&self.shared_draws)
    }

    /// Returns whether any key of the bucket uses the table. Then its cells probably have long leases too.
    pub(super) fn is_crowded(&self) -> bool {
        self.counts.iter().any(|word| peek(word) != 0)
    }

    /// Returns whether other keys have a cell, or are counted beside a key.
    #[inline]
    pub(super) fn has_other_key(&self, hash: KeyHash) -> bool {
        let others = !(ones(hash) * COUNT_MAX);
        has_other_key(&self.cells, hash) || peek(&self.counts[word(hash)]) & others != 0
    }

    /// Returns about how many keys have a cell or a count.
    pub(super) fn keys(&self) -> usize {
        let raised = |counts: u64| ((counts | counts >> 1) & LOW_BITS).count_ones() as usize;
        let counters: usize = self.counts.iter().map(peek).map(raised).sum();
        self.cells.iter().filter(|cell| peek(cell) != 0).count() + counters / 2
    }

    /// Returns whether the first cell should be freed, because long leases keep a counted request out.
    #[inline]
    pub(super) fn needs_eviction(&self, hash: KeyHash) -> bool {
        let counts = peek(&self.counts[word(hash)]);
        let is_crowded = counts != ones(hash) || peek(&self.counts[word(hash) ^ 1]) != 0;
        // If the counts would have rejected the request too, a free cell would not help.
        self.cells.iter().all(|cell| peek(cell) != 0)
            && (is_crowded || peek(&self.shared_draws) % EVICT_EVERY == EVICT_EVERY - 1)
            && counts >> 1 & ones(hash) != ones(hash)
    }
}
