//! The arena and the index of stripes without a table, so that a model can run more schedules.

use core::ptr::NonNull;

use crate::counters::stripes::Stripes;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::per_thread::PerThread;
use crate::table::store::hash_range::HashRange;
use crate::table::store::memory::arena::{Arena, TickWindow};
use crate::table::store::memory::chunk::ChunkPolicy;
use crate::table::store::memory::grant_times::PageLayout;
use crate::table::store::page::Page;
use crate::table::store::word::DEADLINE_MAX;

/// An arena whose pages stay empty.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct ArenaModel {
    arena: Arena<u64>,
    stripes: Stripes,
}

/// A page that its thread has taken.
#[derive(Debug, PartialEq, Eq)]
pub struct TakenPage(NonNull<Page<u64>>);

impl TakenPage {
    /// Returns the address, which is the same in all lives of the page.
    pub fn address(&self) -> usize {
        self.0.addr().get()
    }
}

impl ArenaModel {
    /// Makes an arena without pages.
    #[allow(clippy::new_without_default, reason = "only for a model")]
    pub fn new() -> Self {
        let policy = ChunkPolicy { layout: PageLayout::Plain, pages: 8, huge: false };
        Self { arena: Arena::new(policy), stripes: Stripes::new() }
    }

    /// Takes a page, and begins its next life.
    pub fn take(&self) -> TakenPage {
        let window = TickWindow { now: 0, reach: 0, max_term: 1, restarts: false };
        let range = HashRange::new(0, 0, 0);
        TakenPage(self.arena.take(window, range, &self.stripes, &self.stripes.pin()).into_page())
    }

    /// Gives a page back.
    pub fn retire(&self, page: TakenPage) {
        self.arena.retire(page.0);
    }

    /// Begins a peek that never ends, as a stalled thread does.
    ///
    /// # Panics
    ///
    /// If the thread is in a peek already.
    pub fn peek_for_good(&self, page: &TakenPage) {
        let peek = self.page(page).begin_peek(&self.stripes);
        core::mem::forget(peek.expect("the thread has a stripe, and is in no peek"));
    }

    /// Uses up the ticks of a page, so that it must restart before its next life.
    pub fn wear_out(&self, page: &TakenPage) {
        self.page(page).raise_top(DEADLINE_MAX);
    }

    /// Returns whether a page has a frozen word. Here only a wipe freezes words.
    pub fn is_wiped(&self, page: &TakenPage) -> bool {
        self.page(page).slots().iter().any(|slot| slot.word().is_frozen())
    }

    fn page(&self, page: &TakenPage) -> &Page<u64> {
        // SAFETY: a model has one arena, and pages live as long as that.
        unsafe { page.0.as_ref() }
    }
}

/// A counter for each thread number.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct PerThreadModel(PerThread<AtomicU64>);

impl PerThreadModel {
    /// Makes one without counters.
    #[allow(clippy::new_without_default, reason = "only for a model")]
    pub fn new() -> Self {
        Self(PerThread::new())
    }

    /// Creates the counter of a thread number.
    pub fn create(&self, number: usize) {
        self.0.create(number);
    }

    /// Reads every counter, and returns how many there are.
    pub fn count(&self) -> u64 {
        let mut count = 0;
        // Relaxed: loom reports this load if it does not come after the counter's creation.
        self.0.for_each(|counter| count += 1 + counter.load(Ordering::Relaxed));
        count
    }
}
