//! The memory of a table's chunk. It comes from the global allocator, unless it asks for huge pages on Linux.
//!
//! An allocator would align such a block with up to 2 MiB of unused memory, which the kernel can fill with a huge page.
//! The advice for the block would also split the heap's mapping, and outlive the block. So the table maps it itself.
//!
//! A mapping per block would alternate with those of the allocator, which would then be too short for huge pages. So a
//! block reserves addresses for the next ones, and unmaps these with its own.

use core::alloc::Layout;
use core::ptr::NonNull;
use std::alloc;

use super::os::{HUGE_PAGE, fills_huge_page, os_page};
#[cfg(any(target_os = "linux", target_os = "android"))]
use super::os::{IS_SIMULATED, Items, mapping};

/// The most addresses that a block reserves for later ones. It also reserves no more than the table has already.
#[cfg(any(target_os = "linux", target_os = "android"))]
const SPARE_BYTES_MAX: usize = 64 << 20;

/// The layout of a block, and whether it asks for huge pages.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) layout: Layout,
    /// If so, it consists of whole OS pages.
    is_huge: bool,
}

impl Shape {
    /// Returns the shape for `len` items. With `huge_pages`, they begin on a huge page if they fill one.
    #[inline]
    pub(crate) fn of(item_bytes: usize, align: usize, len: usize, huge_pages: bool) -> Self {
        let bytes = item_bytes * len;
        let is_huge = huge_pages && fills_huge_page(item_bytes, len);
        let layout = if is_huge {
            let bytes = bytes.max(HUGE_PAGE).next_multiple_of(os_page());
            Layout::from_size_align(bytes, align.max(HUGE_PAGE))
        } else {
            Layout::from_size_align(bytes, align)
        };
        let layout = layout.expect("the items are no larger than an allocation can be");
        Self { layout, is_huge }
    }
}

/// Allocated memory. Its owner remembers the [`Shape`].
#[cfg_attr(not(any(target_os = "linux", target_os = "android")), allow(dead_code))]
pub(crate) struct Block {
    pub(crate) start: NonNull<u8>,
    /// The size of the mapping that begins here. It is zero if the block is the allocator's, or in an earlier one's mapping.
    mapped_bytes: usize,
    /// The reserved addresses behind this block. Only a block of exactly one huge page has or takes any.
    spare_bytes: usize,
}

impl Block {
    /// Allocates uninitialised memory. If there is none, calls [`alloc::handle_alloc_error`].
    ///
    /// `previous` is the table's newest block, and `bytes_before` the size of all that it has.
    ///
    /// # Safety
    ///
    /// The shape is not empty. Blocks with the same `previous` can overlap, so at most one of them is ever accessed or
    /// passed as `previous`, and not after any earlier block is freed.
    #[inline]
    pub(crate) unsafe fn allocate(
        shape: Shape,
        previous: Option<&Self>,
        bytes_before: usize,
    ) -> Self {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if shape.is_huge && !IS_SIMULATED {
            // SAFETY: by the contract, and as the shape is huge.
            let block = unsafe { Self::map(shape.layout, previous, bytes_before) };
            return block.unwrap_or_else(|| alloc::handle_alloc_error(shape.layout));
        }
        let _ = (shape.is_huge, previous, bytes_before);
        // SAFETY: the shape is not empty.
        let start = NonNull::new(unsafe { alloc::alloc(shape.layout) });
        let start = start.unwrap_or_else(|| alloc::handle_alloc_error(shape.layout));
        Self { start, mapped_bytes: 0, spare_bytes: 0 }
    }

    /// # Safety
    ///
    /// As for [`allocate`](Self::allocate), with the layout of a huge shape.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    #[inline]
    unsafe fn map(layout: Layout, previous: Option<&Self>, bytes_before: usize) -> Option<Self> {
        let is_one_huge_page = layout.size() == HUGE_PAGE && layout.align() == HUGE_PAGE;
        let block = match previous {
            Some(previous) if is_one_huge_page && previous.spare_bytes > 0 => {
                // SAFETY: the previous block has that size too, and its mapping goes on behind it.
                let start = unsafe { previous.start.add(HUGE_PAGE) };
                Self { start, mapped_bytes: 0, spare_bytes: previous.spare_bytes - HUGE_PAGE }
            }
            _ => {
                let wanted = if is_one_huge_page { bytes_before.min(SPARE_BYTES_MAX) } else { 0 };
                let spare_bytes = wanted / HUGE_PAGE * HUGE_PAGE;
                let mapped_bytes = layout.size() + spare_bytes;
                // SAFETY: a huge shape has whole OS pages, and only a small one has grown.
                let start = unsafe { mapping::reserve(mapped_bytes, layout.align()) }?;
                Self { start, mapped_bytes, spare_bytes }
            }
        };
        // Ask first. Under `mlockall`, the commit itself faults the memory in, and would do so with small pages.
        let whole = Items { start: block.start, item_bytes: layout.size(), len: 1, spare_bytes: 0 };
        whole.ask_for_huge_pages();
        // SAFETY: the addresses are reserved.
        unsafe { mapping::commit(block.start.as_ptr(), layout.size()) }.then_some(block)
    }

    /// # Safety
    ///
    /// The block has this shape. Nothing uses it any more, nor any block that was allocated behind it.
    #[inline]
    pub(crate) unsafe fn free(self, shape: Shape) {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if shape.is_huge && !IS_SIMULATED {
            if self.mapped_bytes > 0 {
                // SAFETY: by the contract.
                unsafe { mapping::unmap(self.start.as_ptr(), self.mapped_bytes) };
            }
            return;
        }
        // SAFETY: by the contract.
        unsafe { alloc::dealloc(self.start.as_ptr(), shape.layout) };
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn huge_blocks_are_aligned_and_outlive_the_losers_of_their_races() {
        // The odd sizes make the kernel return addresses that are not aligned, and must not take spare ones.
        let usual = (HUGE_PAGE, 8);
        let odd = (HUGE_PAGE + 1, 8);
        let wide = (HUGE_PAGE, 4 * HUGE_PAGE);
        let layouts = [odd, usual, usual, usual, usual, odd, usual, wide];
        let mut blocks = Vec::<(Block, Shape, u8)>::new();
        for (mark, (bytes, align)) in (1..).zip(layouts) {
            let shape = Shape::of(bytes, align, 1, true);
            let previous = blocks.last().map(|(block, ..)| block);
            // SAFETY: the shape is not empty, and only the winner is accessed.
            let winner = unsafe {
                let [winner, loser] = [(); 2].map(|()| Block::allocate(shape, previous, 5 << 20));
                winner.start.write_bytes(mark, shape.layout.size());
                loser.free(shape);
                winner
            };
            assert_eq!(winner.start.addr().get() % align.max(HUGE_PAGE), 0);
            blocks.push((winner, shape, mark));
        }
        for (block, shape, mark) in blocks.into_iter().rev() {
            // SAFETY: the bytes were written above, and the later blocks are freed.
            unsafe {
                let last = block.start.add(shape.layout.size() - 1);
                assert_eq!([block.start.read(), last.read()], [mark; 2]);
                block.free(shape);
            }
        }
    }
}
