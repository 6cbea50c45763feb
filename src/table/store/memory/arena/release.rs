//! Gives the memory of spare pages back to the OS. Only the table's one shrinker calls these methods.
//!
//! Zeros let a page's ticks begin again, so a page takes the steps of a restart first:
//!
//! 1. [`put_spare_in_reserve`](Arena::put_spare_in_reserve) wipes it, and scans all hazard pointers, idle ones too. If none has the page, it
//!    goes to the reserve of its chunk. Any thread that needs a page can take it from there.
//! 2. The shrinker takes it off the stack of due pages, whose link is in the page.
//! 3. [`purge`](Arena::purge) gives its memory back.
//!
//! "Purging pages" in `docs/internals/protocol.md` has the proof.

use core::ptr::NonNull;

use super::{Arena, Blank, TickWindow};
use crate::collections::sort::sort_by_rank;
use crate::counters::stripes::Stripes;
use crate::sync::atomic::Ordering;
use crate::sync::hazard::sticky::Idle;
use crate::table::store::memory::chunk::Chunk;
use crate::table::store::page::Page;
use crate::threads::fork::NoFork;

/// The shrinker has at most so many spare pages in hand, and scans the hazard pointers once for them.
const BATCH: usize = 256;

/// Finds the chunk of a page by its address.
pub(crate) struct ChunkMap<'a, K> {
    arena: &'a Arena<K>,
    /// Sorted by address. The arena may have grown since.
    chunks: Vec<&'a Chunk<K>>,
}

impl<'a, K> ChunkMap<'a, K> {
    pub(crate) fn new(arena: &'a Arena<K>) -> Self {
        let mut chunks = Vec::new();
        arena.visit_chunks(&mut |chunk| chunks.push(chunk));
        sort_by_rank(&mut chunks, |chunk| chunk.items().start.addr().get() as u64);
        Self { arena, chunks }
    }

    /// Returns the number of pages that were allocated before a page of the arena.
    pub(crate) fn rank(&mut self, page: &Page<K>) -> usize {
        let (chunk, index) = self.locate(page.into());
        chunk.pages_before() + index
    }

    /// Returns whether the page with an address is in a reserve.
    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    pub(crate) fn is_in_reserve(&self, page: usize) -> bool {
        let page = NonNull::new(core::ptr::without_provenance_mut(page));
        page.and_then(|page| self.try_locate(page))
            .is_some_and(|(chunk, at)| chunk.reserve.contains(at))
    }

    /// Returns the chunk of a page of the arena, and its index there.
    fn locate(&mut self, page: NonNull<Page<K>>) -> (&'a Chunk<K>, usize) {
        if let Some(found) = self.try_locate(page) {
            return found;
        }
        *self = Self::new(self.arena);
        self.try_locate(page).expect("a chunk is linked before its pages are used")
    }

    fn try_locate(&self, page: NonNull<Page<K>>) -> Option<(&'a Chunk<K>, usize)> {
        let after = self.chunks.partition_point(|chunk| chunk.page(0) <= page);
        let chunk = self.chunks[after.checked_sub(1)?];
        let items = chunk.items();
        let index = (page.addr().get() - items.start.addr().get()) / items.item_bytes;
        (index < items.len).then_some((chunk, index))
    }
}

impl<K> Arena<K> {
    /// Returns the number of pages with which the table began.
    pub(crate) fn initial_pages(&self) -> usize {
        self.policy.pages
    }

    /// Returns the size of a page.
    pub(crate) fn page_bytes(&self) -> usize {
        self.policy.layout.size::<K>()
    }

    /// Returns the memory of the chunks and their reserves, without what was given back.
    pub(crate) fn resident_bytes(&self) -> usize {
        let mut bytes = 0;
        self.visit_chunks(&mut |chunk| {
            bytes += chunk.bytes() as usize + chunk.reserve.own_bytes();
            bytes -= chunk.reserve.purged_bytes(chunk.items());
        });
        bytes
    }

    /// Drops the keys of the pages whose life has ended, unless a thread protects them.
    ///
    /// # Panics
    ///
    /// If a key panics. Its page goes back to the arena.
    pub(crate) fn drop_stale_keys(&self, window: TickWindow, stripes: &Stripes) {
        // SAFETY: the list hands over a page that its scan has found unprotected.
        self.retired.reclaim_all(stripes, &mut |page| unsafe { self.reuse(page.cast(), window) });
        // Other threads keep adding pages, so the loop has a bound.
        for _ in 0..self.bytes() as usize / self.page_bytes() {
            // Relaxed: a hint.
            if self.stale.load(Ordering::Relaxed).is_null() {
                break;
            }
            self.empty_stale(window, &stripes.pin());
        }
    }

    /// Moves the pages that are ready or worn to the reserves.
    pub(crate) fn put_spare_in_reserve(&self, chunks: &mut ChunkMap<'_, K>, stripes: &Stripes) {
        // SAFETY: the list hands over a page that its scan has found unprotected.
        self.worn.reclaim_all(stripes, &mut |page| unsafe { self.restart(page.cast()) });
        let mut batch = Vec::with_capacity(BATCH);
        // Other threads keep adding pages, so the loop has a bound.
        for _ in 0..=self.bytes() as usize / self.page_bytes() / BATCH {
            let _no_fork = NoFork::begin();
            // 1. Take a batch off the stack, as a replacement would, and wipe it.
            while batch.len() < BATCH {
                let Some(page) = Self::pop(&self.ready, &stripes.pin()) else { break };
                batch.push(page);
                // SAFETY: pages live as long as the arena.
                unsafe { page.as_ref() }.wipe();
            }
            if batch.is_empty() {
                break;
            }
            // 2. Find the peeks that may have read a page before its wipe.
            let protected = stripes.scan_hazards(Idle::Protects);
            // 3. Leave their pages to a later scan, and put the others in the reserves.
            while let Some(page) = batch.pop() {
                if protected.contains(page.cast()) {
                    self.worn.retire(page.cast());
                    continue;
                }
                // SAFETY: pages live as long as the arena.
                let private = unsafe { page.as_ref() };
                private.restart();
                // Nothing is due in it any more, so it is not put back once it is taken off the stack of due pages.
                private.due.begin();
                let (chunk, index) = chunks.locate(page);
                chunk.reserve.put(index, chunk.items().len);
            }
        }
    }

    /// Moves the pages that have had no life yet to their reserve. A huge page has made them resident.
    pub(crate) fn put_fresh_in_reserve(&self) {
        // Acquire: as in `allocate`.
        let newest = self.chunks.load(Ordering::Acquire);
        // SAFETY: chunks live as long as the arena.
        let Some(chunk) = (unsafe { newest.as_ref() }) else { return };
        // This writes to the pages, so it would only add memory to a chunk that cannot be purged.
        if Self::is_any_listed(chunk) {
            return;
        }
        let mut chunks = ChunkMap::new(self);
        let _no_fork = NoFork::begin();
        while let Some(page) = chunk.fresh() {
            chunk.reserve.put(chunks.locate(page).1, chunk.items().len);
        }
    }

    /// Takes the first page of the reserves, if fewer than `rank` pages were allocated before it.
    pub(crate) fn take_before(&self, rank: usize) -> Option<Blank<'_, K>> {
        // Acquire: as in `allocate`.
        let newest = self.chunks.load(Ordering::Acquire);
        loop {
            // SAFETY: chunks live as long as the arena.
            let chunk = Self::oldest_reserve(unsafe { newest.as_ref() }?)?;
            let Some(index) = chunk.reserve.take(1, &|| ()).and_then(|mut taken| taken.next())
            else {
                continue;
            };
            if chunk.pages_before() + index < rank {
                return Some(Blank { arena: self, page: chunk.page(index) });
            }
            chunk.reserve.put(index, chunk.items().len);
            return None;
        }
    }

    /// Returns whether a page in a reserve is still on the stack of due pages.
    pub(crate) fn has_listed_page(&self) -> bool {
        let mut has_one = false;
        self.visit_chunks(&mut |chunk| has_one = has_one || Self::is_any_listed(chunk));
        has_one
    }

    fn is_any_listed(chunk: &Chunk<K>) -> bool {
        // SAFETY: pages live as long as the arena, and one in a reserve is initialised.
        chunk.reserve.any_dirty(&|index| unsafe { chunk.page(index).as_ref() }.due.is_listed())
    }

    /// Gives back the memory of the pages in the reserves, except in chunks where one of them is listed.
    ///
    /// # Safety
    ///
    /// The caller is the table's one shrinker.
    pub(crate) unsafe fn purge(&self)
    where
        K: 'static,
    {
        self.visit_chunks(&mut |chunk| {
            if !chunk.reserve.any_dirty(&|_| true) || Self::is_any_listed(chunk) {
                return;
            }
            let items = chunk.items();
            // SAFETY: each page in the reserve was wiped, and then found unprotected and not listed. Only a thread that
            // takes it can change that. Others read its atomics, and act on neither wiped nor zeroed words.
            unsafe {
                chunk.reserve.purge(
                    items,
                    &|index, words| chunk.page(index).as_ref().name_words(words),
                    None,
                );
            }
            // Relaxed: a hint.
            chunk.is_purged.store(true, Ordering::Relaxed);
        });
    }

    fn visit_chunks<'a>(&'a self, visit: &mut dyn FnMut(&'a Chunk<K>)) {
        // SAFETY: chunks live as long as the arena.
        self.for_each_chunk(|chunk| visit(unsafe { chunk.as_ref() }));
    }
}
