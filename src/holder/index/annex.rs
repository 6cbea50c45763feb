//! An annex: an array of further cells and counts, which a crowded index adds. It never moves, shrinks or grows.

use core::iter;
use core::ptr::NonNull;

use super::bucket::{BUCKETS, Bucket, IS_MODEL};
use super::cell::{Cell, Claim, peek};
use super::dues::{Dues, Scan};
use super::key_hash::{Count, Counted, KeyHash, LINE_BITS, LINE_COUNTER_BITS};
use crate::mem::prefetch::{prefetch, prefetch_for_write};
use crate::mem::zeroed::AlignedZeroed;
use crate::sync::atomic::{AtomicU64, Ordering};

/// The lines of each annex, in the order in which an index adds them.
pub(super) const ANNEX_LINES: [usize; 3] = if IS_MODEL {
    [1, 1, 1]
} else if cfg!(leasehold_tiny) {
    [2, 2, 4]
} else {
    [1 << 13, 1 << 15, 1 << LINE_BITS]
};
/// The buckets and the lines of all annexes.
pub(super) const ALL_LINES: usize = BUCKETS + ANNEX_LINES[0] + ANNEX_LINES[1] + ANNEX_LINES[2];
/// The size of a bucket, and of a line.
pub(super) const LINE_BYTES: usize = size_of::<Line>();
/// The words of a line before its counts.
const WORDS: usize = 7;
/// The cells of a line. Tests fill a line with two.
pub(super) const CELLS: usize = if IS_MODEL || cfg!(leasehold_tiny) { 2 } else { WORDS };
/// The bits of a counter in [`Line::counts`].
const COUNT_BITS: u32 = u64::BITS >> LINE_COUNTER_BITS;
/// The largest value of such a counter.
const COUNT_MAX: u64 = if IS_MODEL || cfg!(leasehold_tiny) { 1 } else { (1 << COUNT_BITS) - 1 };

const _: () = assert!(LINE_BYTES == size_of::<Bucket>() && ALL_LINES <= Counted::LINES_MAX);
// So a line's number, modulo the buckets, is the bucket of its keys.
const _: () = assert!(ANNEX_LINES[0] >= BUCKETS);

/// One cache line of an annex.
#[derive(Default)]
#[repr(C)]
pub(super) struct Line {
    words: [AtomicU64; WORDS],
    /// Sixteen counters of the requests and leases that use the table. Each raises one.
    counts: AtomicU64,
}

impl Line {
    #[inline(always)]
    pub(super) fn cells(&self) -> &[AtomicU64] {
        &self.words[..CELLS]
    }

    /// Takes a free cell. Returns `None` if there is none, or if another request for the key has just taken it.
    #[inline(always)]
    pub(super) fn take(&self, claim: Claim) -> Option<Cell> {
        loop {
            // Without branches, which would be unpredictable.
            let mut free = CELLS;
            for (position, cell) in self.cells().iter().enumerate().rev() {
                free = if peek(cell) == 0 { position } else { free };
            }
            match claim.take(self.cells().get(free)?) {
                Ok(cell) => return Some(cell),
                // Taking another cell would only make that request back off too.
                Err(found) if claim.conflicts_with(found) => return None,
                Err(_) => {}
            }
        }
    }

    /// Returns whether a request or lease on a key may be counted here.
    #[inline(always)]
    pub(super) fn is_counted(&self, hash: KeyHash) -> bool {
        // SeqCst: pairs with the CAS in `count`, and acquires what a request did before its `uncount`.
        let counts = self.counts.load(Ordering::SeqCst);
        counts >> (hash.line_counter() * COUNT_BITS) & COUNT_MAX != 0
    }

    /// Raises a counter. Returns `false` if it is full.
    fn count(&self, counter: u32) -> bool {
        let shift = counter * COUNT_BITS;
        let raise =
            |counts: u64| (counts >> shift & COUNT_MAX < COUNT_MAX).then(|| counts + (1 << shift));
        // SeqCst: comes before the request reads the newest annex and the cells. Relaxed on failure.
        self.counts.fetch_update(Ordering::SeqCst, Ordering::Relaxed, raise).is_ok()
    }

    /// Undoes [`count`](Self::count).
    pub(super) fn uncount(&self, counter: u32) {
        // Release: the next indexed lease sees the work and the draw of this one.
        self.counts.fetch_sub(1 << (counter * COUNT_BITS), Ordering::Release);
    }
}

pub(super) struct Annex {
    lines: AlignedZeroed<Line>,
    /// The box of the annex before this one, which the index frees.
    pub(super) older: Option<NonNull<Self>>,
    /// The number of the first line. The buckets and all lines are numbered in one sequence.
    first_line: usize,
    /// One for each [`Scan`].
    dues: [Dues; 2],
}

impl Annex {
    /// Creates the annex that follows another one, or the first. Returns `None` after the last.
    ///
    /// # Safety
    ///
    /// `older_box` outlives this call, and every call of a method.
    pub(super) unsafe fn after(older_box: Option<NonNull<Self>>) -> Option<Self> {
        // SAFETY: by the contract.
        let older = older_box.map(|older| unsafe { older.as_ref() });
        let len = *ANNEX_LINES.get(older.map_or(0, Self::level))?;
        Some(Self {
            // SAFETY: a line consists of atomics, which are valid if zeroed.
            lines: unsafe { AlignedZeroed::new(len, Line::default) },
            older: older_box,
            first_line: older.map_or(BUCKETS, |older| older.first_line + older.lines.len()),
            dues: [Dues::new(len), Dues::new(len)],
        })
    }

    /// Returns 1 for the first annex, 2 for the second, and so on.
    pub(super) fn level(&self) -> usize {
        self.and_older().count()
    }

    #[inline(always)]
    pub(super) fn older(&self) -> Option<&Self> {
        // SAFETY: by the contract of `after`.
        self.older.map(|older| unsafe { older.as_ref() })
    }

    /// Returns this annex and all before it.
    #[inline(always)]
    pub(super) fn and_older(&self) -> impl Iterator<Item = &Self> {
        iter::successors(Some(self), |annex| annex.older())
    }

    #[inline(always)]
    pub(super) fn lines(&self) -> &[Line] {
        &self.lines
    }

    /// Returns the position of a key's line.
    #[inline(always)]
    pub(super) fn position(&self, hash: KeyHash) -> usize {
        hash.line(self.lines.len())
    }

    #[inline(always)]
    pub(super) fn line(&self, hash: KeyHash) -> &Line {
        // SAFETY: the position is masked to below the length, which is not zero.
        unsafe { self.lines.get_unchecked(self.position(hash)) }
    }

    /// Starts to fetch a key's lines on this level and all older ones. `scans`: its due too.
    #[cold]
    #[inline(never)]
    pub(super) fn prefetch(&self, hash: KeyHash, scans: bool) {
        prefetch_for_write(self.line(hash));
        if scans {
            self.dues(Scan::Expiries).prefetch(self.position(hash));
        }
        let mut annex = self;
        while let Some(older) = annex.older() {
            prefetch(older.line(hash));
            annex = older;
        }
    }

    /// Returns the line with a number, if it is of this annex.
    #[inline(always)]
    pub(super) fn line_numbered(&self, number: usize) -> Option<&Line> {
        self.lines.get(number.wrapping_sub(self.first_line))
    }

    /// Returns the position of a cell's line, if it is of this annex.
    #[inline(always)]
    pub(super) fn position_of(&self, cell: Cell) -> Option<usize> {
        let position = cell.address().wrapping_sub(self.lines.as_ptr().addr()) / LINE_BYTES;
        (position < self.lines.len()).then_some(position)
    }

    /// Returns the distance of a cell from the first bucket if all lines were adjacent, if it is of this annex.
    #[inline]
    pub(super) fn offset_of(&self, cell: Cell) -> Option<usize> {
        self.position_of(cell)?;
        Some(self.first_line * LINE_BYTES + (cell.address() - self.lines.as_ptr().addr()))
    }

    /// Raises a key's count. Returns `None` if its counter is full.
    pub(super) fn count(&self, hash: KeyHash) -> Option<Count> {
        let number = self.first_line + self.position(hash);
        let counter = hash.line_counter();
        self.line(hash).count(counter).then_some(Count::Line { number, counter })
    }

    #[inline(always)]
    pub(super) fn dues(&self, scan: Scan) -> &Dues {
        &self.dues[scan as usize]
    }
}
