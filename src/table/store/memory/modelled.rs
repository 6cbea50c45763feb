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

/// An arena whose pages stay empty.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct ArenaModel {
    arena: Arena<u64>,
    stripes: Stripes,
}

/// A page that its thread has taken.
#[derive(Debug, PartialEq, Eq)]
pub struct Taken(NonNull<Page<u64>>);

impl ArenaModel {
    /// Makes an arena without pages.
    #[allow(clippy::new_without_default, reason = "only for a model")]
    pub fn new() -> Self {
        let policy = ChunkPolicy { layout: PageLayout::Plain, pages: 8, huge: false };
        Self { arena: Arena::new(policy), stripes: Stripes::new() }
    }

    /// Takes a page, and begins its next life.
    pub fn take(&self) -> Taken {
        let window = TickWindow { now: 0, reach: 0, max_term: 1, restarts: true };
        let range = HashRange::new(0, 0, 0);
        Taken(self.arena.take(window, range, &self.stripes, &self.stripes.pin()).into_page())
    }

    /// Gives a page back.
    pub fn retire(&self, page: Taken) {
        self.arena.retire(page.0);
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
