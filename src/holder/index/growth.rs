//! Decides when an index adds an annex. Any decision is safe, so models do not see this state.
//!
//! An *overflow* is a request or lease that is sent to the table while other keys are in its bucket or line.

use super::annex::{ANNEX_LINES, Annex, CELLS};
use super::bucket::{BUCKETS, Bucket};
use super::cell::peek;
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// The buckets are examined after so many overflows. Ten thousand keys that are locked once and then stay cause fewer.
const BUCKET_WINDOW: u64 = if cfg!(leasehold_tiny) { 64 } else { 1 << 14 };
/// An annex is examined after so many. Until it grows, each long lease among them stays in the table.
const ANNEX_WINDOW: u64 = if cfg!(leasehold_tiny) { 64 } else { 1 << 9 };
/// The buckets are faster than an annex, unless one in so many grants overflows.
const GRANTS_PER_OVERFLOW: u64 = 8;
/// The buckets, and each annex but the last, are outgrown if their keys would fill so many eighths of their cells. The last
/// annex is eight times as large as the one before, so that one is kept for longer.
const FULL_EIGHTHS: [usize; ANNEX_LINES.len()] = [3, 3, 4];

/// The overflows of an index.
#[derive(Default)]
pub(super) struct Overflows {
    count: AtomicU64,
    /// The tokens that had been drawn when the buckets were examined last.
    draws: AtomicU64,
}

impl Overflows {
    /// Counts an overflow, and returns whether the index should grow beyond its `newest` annex.
    pub(super) fn add(&self, buckets: &[Bucket; BUCKETS], newest: Option<&Annex>) -> bool {
        let Some(full_eighths) = FULL_EIGHTHS.get(newest.map_or(0, Annex::level)) else {
            return false;
        };
        let is_full = |keys: usize, cells: usize| 8 * keys >= full_eighths * cells;
        // Relaxed: a heuristic.
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        match newest {
            None if count % BUCKET_WINDOW == 0 => {
                let draws: u64 = buckets.iter().map(Bucket::draws).sum();
                // Relaxed: the same.
                let grants = draws.saturating_sub(self.draws.swap(draws, Ordering::Relaxed));
                let keys = buckets.iter().map(Bucket::keys).sum();
                grants <= BUCKET_WINDOW * GRANTS_PER_OVERFLOW && is_full(keys, BUCKETS * 2)
            }
            Some(annex) if count % ANNEX_WINDOW == 0 => {
                // Hashes are uniform, so any lines are a sample.
                let cells = annex.lines()[..BUCKETS].iter().flat_map(|line| line.cells());
                is_full(cells.filter(|cell| peek(cell) != 0).count(), BUCKETS * CELLS)
            }
            _ => false,
        }
    }
}
