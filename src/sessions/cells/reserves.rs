//! Gives the memory of free cells back to the OS, and finds those cells again before the arena grows.
//!
//! The shrinker pops a cell as any inserter does, zeroes its state word, and puts it in the reserve of its chunk.
//! "Giving cells back" in `docs/internals/sessions.md` shows that this is sound.
//!
//! All of it is `#[inline]`, so that the library does not compile it.

use core::ptr::NonNull;

use super::{Cells, FIRST_CHUNK, RUN, Reserves, locate};
use crate::mem::os::simulated::Words;
use crate::mem::os::{IS_SUPPORTED, Items, os_page};
use crate::sync::atomic::Ordering;
use crate::table::engine::sessions::ValueId;
use crate::threads::wait_budget::WaitBudget;

/// A shrink leaves the cells alone unless one in so many is unused, and the unused ones would fill so many OS pages.
/// Otherwise the bitmaps are likely to take more memory than they give back.
const UNUSED_SHARE_MIN: u64 = 8;
const UNUSED_PAGES_MIN: u64 = if cfg!(fuzzing) { 0 } else { 4 };

/// Returns the cell at an index of a chunk. It is the inverse of [`locate`].
#[inline]
fn id_at(chunk: usize, index: usize) -> ValueId {
    ValueId(((FIRST_CHUNK << chunk) - FIRST_CHUNK + index as u64) as u32)
}

impl Cells {
    /// Takes up to a run of the lowest cells in the reserves. The caller owns them, and writes their contents anew.
    #[inline]
    pub(in crate::sessions) fn take_from_reserve(
        &self,
    ) -> Option<impl DoubleEndedIterator<Item = ValueId> + use<>> {
        for (chunk, reserve) in self.reserves.get()?.by_chunk.iter().enumerate() {
            if let Some(taken) = reserve.take(RUN as usize, &|| ()) {
                return Some(taken.map(move |index| id_at(chunk, index)));
            }
        }
        None
    }

    /// Moves the free cells to the reserves, and gives back the OS pages that have no others.
    ///
    /// `in_use` estimates how many cells have a value. A simulation calls `name_content` to learn the rest of a cell.
    ///
    /// # Safety
    ///
    /// Only the owner of a cell accesses what follows its state word, and a free cell has nothing there to drop.
    #[inline]
    pub(in crate::sessions) unsafe fn shrink<'a>(
        &'a self,
        in_use: u64,
        budget: &WaitBudget,
        name_content: &dyn Fn(ValueId, &mut Words<'a>),
    ) {
        if !IS_SUPPORTED || !self.is_worth_shrinking(in_use) {
            return;
        }
        let reserves = self.reserves.get_or_init(Reserves::default);
        let Some(_turn) = reserves.shrinker.wait_for_turn(budget) else { return };

        // 1. Move the free cells to the reserves, where inserters find them too. So a stall here holds back one cell.
        for list in 0..self.free.len() {
            // Other threads may push as fast as this one pops.
            for _ in 0..self.used() {
                let Some(id) = self.pop(list, 0) else { break };
                // SAFETY: a free list has only ids of this arena, whose state words are initialised.
                unsafe { self.get(id).as_ref() }.enter_reserve();
                let (chunk, index) = locate(id);
                reserves.by_chunk[chunk].put(index, (FIRST_CHUNK << chunk) as usize);
            }
        }

        // 2. Purge their memory.
        for (chunk, reserve) in reserves.by_chunk.iter().enumerate() {
            let Some(items) = self.items(chunk) else { continue };
            let name_words = |index, words: &mut Words<'a>| {
                let id = id_at(chunk, index);
                // SAFETY: a shrinker has popped this id, and shrinkers come one after the other.
                unsafe { self.get(id).as_ref() }.name_word(words);
                name_content(id, words);
            };
            // SAFETY: this thread has the turn. By the contract, other threads access only the state word of a cell in
            // a reserve. That is atomic and zero already, and none of their CASes expects zero.
            unsafe { reserve.purge(items, &name_words, None) };
        }
    }

    /// Returns the heap memory in use, without the cells that were never used or were given back.
    #[inline]
    pub(in crate::sessions) fn bytes(&self) -> usize {
        let mut kept = self.used() as usize * self.layout.size()
            + size_of_val(&*self.free)
            + self.eras.bytes();
        let Some(reserves) = self.reserves.get() else { return kept };
        kept += size_of::<Reserves>();
        for (chunk, reserve) in reserves.by_chunk.iter().enumerate() {
            let purged = self.items(chunk).map_or(0, |items| reserve.purged_bytes(items));
            // The arena may have grown and shrunk since its count was read.
            kept = kept.saturating_sub(purged) + reserve.own_bytes();
        }
        kept
    }

    #[inline]
    fn is_worth_shrinking(&self, in_use: u64) -> bool {
        let used = self.used();
        let unused = used.saturating_sub(in_use);
        let unused_pages = unused * self.layout.size() as u64 / os_page() as u64;
        unused >= used / UNUSED_SHARE_MIN && unused_pages >= UNUSED_PAGES_MIN
    }

    /// Returns the number of cells that were ever used.
    #[inline]
    pub(in crate::sessions) fn used(&self) -> u64 {
        // Relaxed: no access to a cell depends on it.
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the memory of a chunk, if it is allocated.
    #[inline]
    fn items(&self, chunk: usize) -> Option<Items> {
        // Relaxed: the memory is accessed only for cells that a shrinker has popped, and a pop acquires their chunk.
        let start = NonNull::new(self.chunks[chunk].load(Ordering::Relaxed))?;
        let len = (FIRST_CHUNK << chunk) as usize;
        Some(Items { start, item_bytes: self.layout.size(), len, spare_bytes: 0 })
    }
}
