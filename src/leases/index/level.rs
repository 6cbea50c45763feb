//! A level of the index: an array of lines, which never moves or changes its length.

use super::cell::{Cell, prefetch_slot};
use super::dues::{Dues, GROUP, Requests, Revisit, SetBits};
use super::key_hash::{KeyHash, LINE_BITS};
use super::line::{Line, WORDS, capacity};
use crate::mem::zeroed::AlignedZeroed;
use crate::sync::IS_MODEL;
use crate::sync::atomic::AtomicU64;

/// The lines of each level, in the order in which an index adds them: from 128 KiB to 32 MiB.
pub(super) const LINES: [usize; 5] = if IS_MODEL {
    [1; 5]
} else if cfg!(leasehold_tiny) {
    [2, 2, 2, 4, 4]
} else if cfg!(miri) {
    // Miri checks every word of a level whenever a reference to it is made.
    [4, 16, 64, 256, 1024]
} else {
    [1 << 11, 1 << 13, 1 << 15, 1 << 17, 1 << LINE_BITS]
};
const _: () = assert!(LINES[0] >= GROUP, "the dues of a level cover whole groups");
/// Whether the levels are so small that tests grow the index and return it within a few requests.
pub(super) const IS_SMALL: bool = IS_MODEL || cfg!(any(leasehold_tiny, miri));
/// The lines that stand for a whole level. Hashes are uniform, so any will do.
const SAMPLE: usize = 512;

pub(super) struct Level {
    pub(super) lines: AlignedZeroed<Line>,
    pub(super) dues: Dues,
}

impl Level {
    /// Creates a level. Its pages become resident as keys reach them.
    pub(super) fn new(number: usize) -> Self {
        let len = LINES[number];
        // SAFETY: a line consists of atomics, which are valid if zeroed.
        let lines = unsafe { AlignedZeroed::new(len, Line::default) };
        Self { lines, dues: Dues::new(len) }
    }

    #[inline(always)]
    pub(super) fn position(&self, hash: KeyHash) -> usize {
        hash.position(self.lines.len())
    }

    #[inline(always)]
    pub(super) fn line(&self, hash: KeyHash) -> &Line {
        // SAFETY: the position is masked to below the length, which is not zero.
        unsafe { self.lines.get_unchecked(self.position(hash)) }
    }

    /// Returns the position of a cell's line, if it is of this level.
    #[inline(always)]
    pub(super) fn position_of(&self, cell: Cell) -> Option<usize> {
        let position = cell.address().wrapping_sub(self.lines.as_ptr().addr()) / size_of::<Line>();
        (position < self.lines.len()).then_some(position)
    }

    /// Returns whether the keys would fill half of the cells, when 4 % of new keys find none. The first level is full at a
    /// third, as its short path needs an empty line.
    #[cold]
    pub(super) fn is_full(&self, number: usize) -> bool {
        let sample = &self.lines[..SAMPLE.min(self.lines.len())];
        let keys: usize = sample.iter().map(Line::keys).sum();
        keys >= sample.len() * capacity(number) / if number == 0 { 3 } else { 2 }
    }

    /// Visits the taken cells of lines that are due, group by group. Returns the tick of the next scan.
    pub(super) fn scan(&self, now: u64, visit: &mut dyn FnMut(Batch<'_>)) -> u64 {
        let mut taken = [&self.lines[0].cells()[0]; GROUP * WORDS];
        self.dues.scan(now, &mut |due_lines, requests| {
            let mut len = 0;
            // One word has the taken cells of eight lines, so the end of the inner loop is seldom mispredicted.
            for positions in due_lines.chunks(8) {
                let mut bits = 0;
                for &position in positions.iter().rev() {
                    bits = bits << 8 | u64::from(self.lines[position].taken());
                }
                for bit in SetBits(bits) {
                    let cell = &self.lines[positions[bit / 8]].cells()[bit % 8];
                    // Fetch all slots before the first visit, so that the cache misses overlap.
                    if !IS_MODEL {
                        prefetch_slot(cell);
                    }
                    taken[len] = cell;
                    len += 1;
                }
            }
            let cells = &taken[..len];
            if !cells.is_empty() {
                visit(Batch { first_line: self.lines.as_ptr().addr(), cells, requests });
            }
            len
        })
    }
}

/// The cells of one group that a scan has found taken.
pub(crate) struct Batch<'a> {
    /// The address of the level's first line.
    first_line: usize,
    cells: &'a [&'a AtomicU64],
    requests: &'a mut Requests,
}

impl Batch<'_> {
    /// Visits each cell. `visit` returns when its occupant needs the next visit, if it needs one.
    #[inline(always)]
    pub(crate) fn for_each(self, mut visit: impl FnMut(Cell) -> Option<Revisit>) {
        for &cell in self.cells {
            let cell = Cell::of(cell);
            if let Some(revisit) = visit(cell) {
                self.requests.add((cell.address() - self.first_line) / size_of::<Line>(), revisit);
            }
        }
    }
}
