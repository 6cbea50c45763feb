//! The array of a directory, as one pointer.
//!
//! The low bits of the pointer are the array's depth. So a look-up needs only two loads: the pointer and the entry.

use core::alloc::Layout;
use core::ptr::{self, NonNull};
use std::alloc;

use crate::sync::atomic::AtomicPtr;
use crate::table::store::page::Page;

/// An entry of a directory: its page, and a mark in the lowest bit.
pub(crate) type PageEntry<K> = AtomicPtr<Page<K>>;

/// A pointer to an array of `1 << depth` entries. It can be copied, and does not free the array when it is dropped.
pub(crate) struct Array<K> {
    first: NonNull<PageEntry<K>>,
    depth: u32,
}

/// The first part of the allocation, before the entries. Its alignment leaves room for the depth in a pointer.
#[repr(align(64))]
struct Header<K> {
    /// The array that this one replaced, as a pointer of [`Array::into_raw`]; null if there is none.
    previous: *mut PageEntry<K>,
}

/// The bits of a raw pointer that are the depth.
const DEPTH_MASK: usize = align_of::<Header<()>>() - 1;

impl<K> Clone for Array<K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K> Copy for Array<K> {}

impl<K> Array<K> {
    /// Allocates an array whose entries lead to these pages.
    ///
    /// # Panics
    ///
    /// If there are fewer than `1 << depth` pages.
    pub(crate) fn new(
        depth: u32,
        pages: impl Iterator<Item = *mut Page<K>>,
        previous: *mut PageEntry<K>,
    ) -> Self {
        let (layout, offset) = Self::layout(depth);
        // SAFETY: the layout is not empty.
        let memory = unsafe { alloc::alloc(layout) };
        let Some(header) = NonNull::new(memory) else { alloc::handle_alloc_error(layout) };
        // SAFETY: the header is at the beginning of the allocation, which is aligned for it.
        unsafe { header.cast().write(Header { previous }) };
        // SAFETY: `layout` put the entries at this offset, within the allocation.
        let first = unsafe { header.byte_add(offset) }.cast::<PageEntry<K>>();
        let mut written = 0;
        for page in pages.take(1 << depth) {
            // SAFETY: the allocation has room for `1 << depth` entries, and `written` is below that.
            unsafe { first.add(written).write(AtomicPtr::new(page)) };
            written += 1;
        }
        assert_eq!(written, 1 << depth, "an entry for each page");
        Self { first, depth }
    }

    /// Returns the layout of the allocation, and the offset of the entries in it.
    fn layout(depth: u32) -> (Layout, usize) {
        let entries = Layout::array::<PageEntry<K>>(1 << depth);
        let whole = entries.and_then(|entries| Layout::new::<Header<K>>().extend(entries));
        whole.expect("a directory fits into memory")
    }

    /// Returns the pointer with the depth in its low bits.
    pub(crate) fn into_raw(self) -> *mut PageEntry<K> {
        self.first.as_ptr().map_addr(|addr| addr | self.depth as usize)
    }

    /// Takes a pointer of [`into_raw`](Self::into_raw) apart.
    ///
    /// # Safety
    ///
    /// `raw` comes from `into_raw`, and the array is not freed while the result is used.
    #[inline(always)]
    pub(crate) unsafe fn from_raw(raw: *mut PageEntry<K>) -> Self {
        let first = raw.map_addr(|addr| addr & !DEPTH_MASK);
        // SAFETY: by the contract it was made of a pointer that is not null. The depth is only in bits that were zero.
        let first = unsafe { NonNull::new_unchecked(first) };
        Self { first, depth: (raw.addr() & DEPTH_MASK) as u32 }
    }

    #[inline(always)]
    pub(crate) fn depth(self) -> u32 {
        self.depth
    }

    /// Returns the entry of a hash. `below_shard` is the hash without the bits that choose the shard, left-aligned. Its
    /// first `depth` bits choose the entry.
    ///
    /// # Safety
    ///
    /// The array is not freed while the result is used.
    #[inline(always)]
    pub(crate) unsafe fn entry<'a>(self, below_shard: u64) -> &'a PageEntry<K> {
        // SAFETY: the index has `depth` bits, so it is below the number of entries. By the contract they are not freed.
        unsafe { self.first.add(self.index(below_shard)).as_ref() }
    }

    /// Returns all entries.
    ///
    /// # Safety
    ///
    /// The array is not freed while the result is used.
    pub(crate) unsafe fn entries<'a>(self) -> &'a [PageEntry<K>] {
        // SAFETY: the array has `1 << depth` entries, and by the contract they are not freed.
        unsafe { NonNull::slice_from_raw_parts(self.first, 1 << self.depth).as_ref() }
    }

    #[inline(always)]
    pub(crate) fn index(self, below_shard: u64) -> usize {
        // Two shifts, as one by 64 bits is not allowed, and an array of depth 0 has one entry.
        (below_shard >> 1 >> (63 - self.depth)) as usize
    }

    pub(crate) fn bytes(self) -> usize {
        Self::layout(self.depth).0.size()
    }

    /// Frees the array, and returns the one that it replaced, if there is one.
    ///
    /// # Safety
    ///
    /// No thread uses the array any more.
    pub(crate) unsafe fn free(self) -> Option<Self> {
        let (layout, offset) = Self::layout(self.depth);
        // SAFETY: the header is before the entries, at the offset that `new` used, and `new` has written all of both.
        // By the contract no thread uses them any more.
        let previous = unsafe {
            let header = self.first.cast::<u8>().byte_sub(offset);
            let previous = header.cast::<Header<K>>().as_ref().previous;
            ptr::slice_from_raw_parts_mut(self.first.as_ptr(), 1 << self.depth).drop_in_place();
            alloc::dealloc(header.as_ptr(), layout);
            previous
        };
        // SAFETY: the arrays of a directory are freed one by one, the newest first, so this one is not freed yet.
        (!previous.is_null()).then(|| unsafe { Self::from_raw(previous) })
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    /// Returns pointers to pages that the test does not access.
    fn pages(depth: u32) -> impl Iterator<Item = *mut Page<u64>> {
        (0..1_usize << depth).map(|index| ptr::without_provenance_mut((index + 1) * 64))
    }

    #[test]
    fn an_array_goes_through_its_pointer() {
        let mut previous = ptr::null_mut();
        for depth in 0..10 {
            let array = Array::new(depth, pages(depth), previous);
            previous = array.into_raw();
            // SAFETY: the arrays are freed at the end of the test.
            let (again, entries) = unsafe { (Array::from_raw(previous), array.entries()) };
            assert_eq!((again.first, again.depth()), (array.first, depth));
            assert_eq!(entries.len(), 1 << depth);
            for (index, page) in pages(depth).enumerate() {
                let hash = (index as u64) << 1 << (63 - depth);
                for below in [hash, hash + (u64::MAX >> depth)] {
                    assert_eq!(again.index(below), index);
                    // SAFETY: the arrays are freed at the end of the test.
                    let entry = unsafe { again.entry(below) };
                    assert_eq!(entry.load(core::sync::atomic::Ordering::Relaxed), page);
                }
            }
        }
        // SAFETY: the test does not use the arrays any more.
        let mut next = Some(unsafe { Array::from_raw(previous) });
        let mut depth = 10;
        while let Some(array) = next {
            depth -= 1;
            assert_eq!(array.depth(), depth);
            // SAFETY: the test does not use the array any more.
            next = unsafe { array.free() };
        }
        assert_eq!(depth, 0);
    }
}
