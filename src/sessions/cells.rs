//! The memory of the values: cells that never move, and lock-free lists of the free ones.
//!
//! A cell stays allocated as long as the arena, so a thread with a stale id can always read its state word. Nothing here
//! knows the type of the values, so it is compiled once.

use core::alloc::Layout;
use core::ptr::{self, NonNull};
use std::alloc::{alloc, dealloc, handle_alloc_error};

use crossbeam_utils::CachePadded;

use super::state::CellState;
use crate::engine::bound::ValueId;
use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use crate::sync::lanes::Lanes;

/// The number of cells in the first chunk. Each further chunk is as large as all before it, plus this.
const FIRST_CHUNK: u64 = 16;
const CHUNKS: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 1 } else { 28 };
/// The number of cells in all chunks. The ids above it are unused.
const CELLS_MAX: u64 = (FIRST_CHUNK << CHUNKS) - FIRST_CHUNK;
/// Ends a free list.
const NONE: u32 = u32::MAX;

const _: () = assert!(CELLS_MAX <= NONE as u64);

/// An arena of cells with one layout. Each begins with a [`CellState`].
pub(super) struct Cells {
    layout: Layout,
    chunks: [AtomicPtr<u8>; CHUNKS],
    /// Treiber stacks, one for each lane. A head is `[pops 32 | id 32]`, against ABA.
    free: Box<[CachePadded<AtomicU64>]>,
    /// The number of cells that were ever used.
    used: CachePadded<AtomicU64>,
}

/// Returns the chunk of a cell, and its index there.
#[inline(always)]
fn locate(id: ValueId) -> (usize, usize) {
    let position = u64::from(id.0) + FIRST_CHUNK;
    let top = position.ilog2();
    ((top - FIRST_CHUNK.ilog2()) as usize, (position ^ 1 << top) as usize)
}

impl Cells {
    /// `lists` is a power of two.
    pub(super) fn new(layout: Layout, lists: usize) -> Self {
        Self {
            layout,
            chunks: core::array::from_fn(|_| AtomicPtr::new(ptr::null_mut())),
            free: (0..lists).map(|_| AtomicU64::new(NONE.into()).into()).collect(),
            used: AtomicU64::new(0).into(),
        }
    }

    /// Returns the address of a cell.
    ///
    /// # Safety
    ///
    /// This arena has returned `id`, and that happened before this call.
    #[inline(always)]
    pub(super) unsafe fn get(&self, id: ValueId) -> NonNull<CellState> {
        let (chunk, index) = locate(id);
        // SAFETY: by the contract, `grow` has allocated the chunk, and the index is within it.
        unsafe {
            // Relaxed: the thread that passed on the id has seen the chunk.
            let start = self.chunks.get_unchecked(chunk).load(Ordering::Relaxed);
            NonNull::new_unchecked(start.add(index * self.layout.size())).cast()
        }
    }

    /// Takes a free cell: from the calling thread's list, or else from another one.
    #[inline]
    pub(super) fn reuse(&self) -> Option<ValueId> {
        let own = Lanes::SessionCells.current(self.free.len());
        let mask = self.free.len() - 1;
        (0..=mask).find_map(|step| self.pop(&self.free[(own + step) & mask]))
    }

    #[inline]
    fn pop(&self, list: &AtomicU64) -> Option<ValueId> {
        loop {
            // Acquire: pairs with `recycle`, and hands over the cell with its link.
            let head = list.load(Ordering::Acquire);
            let id = ValueId(head as u32);
            if id.0 == NONE {
                return None;
            }
            // SAFETY: only ids of this arena are recycled. If another thread has taken the cell, the CAS fails.
            let link = unsafe { self.get(id).as_ref() }.link();
            let next = (head >> 32).wrapping_add(1) << 32 | u64::from(link);
            // Relaxed, both: the load has acquired the cell, and a CAS continues the releases of the cells below.
            if list.compare_exchange(head, next, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
                return Some(id);
            }
            Lanes::SessionCells.leave(self.free.len());
        }
    }

    /// Adds a cell to the calling thread's free list.
    ///
    /// # Safety
    ///
    /// The caller owns the cell, and gives it up.
    #[inline]
    pub(super) unsafe fn recycle(&self, id: ValueId) {
        // SAFETY: an owner has its id from this arena.
        let state = unsafe { self.get(id).as_ref() };
        let list = &self.free[Lanes::SessionCells.current(self.free.len())];
        let push = |head: u64| {
            state.set_link(head as u32);
            Some(head >> 32 << 32 | u64::from(id.0))
        };
        // Release: hands the cell to `pop`. Relaxed on failure: the head is only linked.
        _ = list.fetch_update(Ordering::Release, Ordering::Relaxed, push);
    }

    /// Returns a cell that was never used. The caller initialises it.
    #[cold]
    pub(super) fn grow(&self) -> ValueId {
        // Relaxed: each call gets another number.
        let number = self.used.fetch_add(1, Ordering::Relaxed);
        if number >= CELLS_MAX {
            // A panic would leave a cell counted that has no memory.
            handle_alloc_error(self.layout);
        }
        let id = ValueId(number as u32);
        let (chunk, _) = locate(id);
        // Acquire: pairs with the CAS below, so that the allocation comes before its use.
        if self.chunks[chunk].load(Ordering::Acquire).is_null() {
            let layout = self.chunk_layout(chunk);
            // SAFETY: a cell has a state word, so the layout is not empty.
            let new = unsafe { alloc(layout) };
            if new.is_null() {
                handle_alloc_error(layout);
            }
            // Release, Acquire: the winner publishes its allocation, and the loser uses it.
            let installed = self.chunks[chunk].compare_exchange(
                ptr::null_mut(),
                new,
                Ordering::Release,
                Ordering::Acquire,
            );
            if installed.is_err() {
                // SAFETY: it was just allocated with this layout, and never shared.
                unsafe { dealloc(new, layout) };
            }
        }
        id
    }

    fn chunk_layout(&self, chunk: usize) -> Layout {
        let bytes = usize::try_from((FIRST_CHUNK << chunk) * self.layout.size() as u64).ok();
        let layout =
            bytes.and_then(|bytes| Layout::from_size_align(bytes, self.layout.align()).ok());
        layout.unwrap_or_else(|| handle_alloc_error(self.layout))
    }

    /// Returns the cells that were ever used. They are initialised once no insert is running.
    pub(super) fn all(&self) -> impl Iterator<Item = ValueId> + use<> {
        // Relaxed: the inserts came before this call. An RMW, so that a model does not see an older count.
        (0..self.used.fetch_add(0, Ordering::Relaxed) as u32).map(ValueId)
    }
}

impl Drop for Cells {
    fn drop(&mut self) {
        for chunk in 0..CHUNKS {
            // Relaxed: dropping comes after all that other threads did.
            let start = self.chunks[chunk].swap(ptr::null_mut(), Ordering::Relaxed);
            if !start.is_null() {
                // SAFETY: `grow` allocated it with this layout.
                unsafe { dealloc(start, self.chunk_layout(chunk)) };
            }
        }
    }
}
