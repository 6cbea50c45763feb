//! The lines of an upper level by OS page, and the record of the pages that a shrinker has given back.

use core::ops::Range;

use super::line::Line;
use crate::mem::boxed::boxed_slice;
use crate::mem::os::{Items, os_page};
use crate::sync::once_box::OnceBox;
use crate::sync::std_atomic::{AtomicBool as Hint, Ordering};

/// Divides lines into OS pages. The first and the last may be partial.
#[derive(Clone, Copy)]
pub(super) struct OsPages<'a> {
    lines: &'a [Line],
    lines_per_page: usize,
    /// How many lines would fit between the start of the first page and the first line.
    lead: usize,
}

impl<'a> OsPages<'a> {
    #[inline]
    pub(super) fn of(lines: &'a [Line]) -> Self {
        let os_page = os_page();
        let lines_per_page = os_page.div_ceil(size_of::<Line>());
        let lead = lines.as_ptr().addr() % os_page / size_of::<Line>();
        Self { lines, lines_per_page, lead }
    }

    #[inline]
    pub(super) fn len(self) -> usize {
        (self.lead + self.lines.len()).div_ceil(self.lines_per_page)
    }

    /// Returns the positions of the lines on some consecutive pages.
    #[inline]
    pub(super) fn positions(self, pages: Range<usize>) -> Range<usize> {
        let start_of = |page: usize| {
            (page * self.lines_per_page).saturating_sub(self.lead).min(self.lines.len())
        };
        start_of(pages.start)..start_of(pages.end)
    }

    #[inline]
    pub(super) fn page_of(self, position: usize) -> usize {
        (self.lead + position) / self.lines_per_page
    }

    #[inline]
    pub(super) fn lines_on(self, page: usize) -> &'a [Line] {
        &self.lines[self.positions(page..page + 1)]
    }

    /// Gives back some consecutive pages. Returns `false` if the OS has kept them.
    ///
    /// # Safety
    ///
    /// Their lines are empty, and no thread writes to them before this returns.
    #[inline]
    pub(super) unsafe fn purge(self, pages: Range<usize>) -> bool {
        #[cfg(leasehold_loom)]
        crate::sync::stall::before_purging_lines();
        let items = Items::of(self.lines);
        // SAFETY: a line consists of atomics. An empty one is all zeros but for its marks, and a request that misses a mark
        // only reads more lines. The contract excludes writes.
        unsafe { items.purge(self.positions(pages), &|at, words| self.lines[at].name_words(words)) }
    }
}

/// A flag for each OS page of a level. Only a thread that holds the upkeep flag changes them or relies on them.
#[derive(Default)]
pub(super) struct Purged(OnceBox<Box<[Hint]>>);

impl Purged {
    #[inline]
    pub(super) fn contains(&self, page: usize) -> bool {
        // Relaxed: the upkeep flag orders all its holders, and other readers only compute a metric.
        self.0.get().is_some_and(|pages| pages[page].load(Ordering::Relaxed))
    }

    /// Begins a new record for a level with so many pages.
    #[inline]
    pub(super) fn reset(&self, len: usize) {
        for page in self.0.get_or_init(|| boxed_slice(len, &|_| Hint::new(false))) {
            // Relaxed: as in `contains`.
            page.store(false, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(super) fn add(&self, pages: Range<usize>) {
        for page in &self.0.get().expect("the record was begun")[pages] {
            // Relaxed: as in `contains`.
            page.store(true, Ordering::Relaxed);
        }
    }
}
