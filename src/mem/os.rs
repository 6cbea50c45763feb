//! Gives memory back to the OS without unmapping it.
//!
//! Stale handles may read a page of the table, a slot or a cell for days, so none is freed before its owner.
//! `madvise(MADV_DONTNEED)` takes the physical memory instead, and the addresses read as zeros from then on.
//!
//! # Why this is sound
//!
//! Rust's memory model has no such event. The crate assumes that it acts as releasing stores of zero by the calling
//! thread, to any subset of the aligned words, in any order, and all before the call returns. The kernel unmaps each OS
//! page and flushes it from the TLBs of all cores before it returns, and a later access faults in zeros. So each caller
//! of [`Items::purge`] shows three things:
//!
//! 1. All that other threads read there is atomic.
//! 2. Any mixture of old words and zeros is inert: no thread acts on it.
//! 3. No write that matters succeeds there until the call has returned. The kernel might drop it.
//!
//! Nothing relies on the zeros. So it is harmless if the call fails, as on locked memory, or keeps the contents, as on a
//! shared mapping. A global allocator must not hand out a private mapping of a file that has other bytes than zeros, as
//! those would come back.
//!
//! Models, Miri and the stress build make the stores themselves, in [`simulated`].

pub(crate) mod simulated;

use core::ops::Range;
use core::ptr::NonNull;

use self::simulated::NameWords;
use crate::sync::IS_MODEL;

/// Whether this build stores zeros instead of calling the OS. Its OS pages have one byte, so each item can go alone.
pub(crate) const IS_SIMULATED: bool = IS_MODEL || cfg!(any(miri, leasehold_tiny));

/// Whether this build can give memory back.
pub(crate) const IS_SUPPORTED: bool =
    IS_SIMULATED || cfg!(any(target_os = "linux", target_os = "android"));

/// The size of a huge page on x86-64, and on AArch64 with pages of 4 KiB. Where huge pages have another size, the
/// system gives none, and nothing else changes.
pub(crate) const HUGE_PAGE: usize = 2 << 20;

/// What [`advise`] tells the OS about some memory.
#[derive(Clone, Copy)]
enum Advice {
    Purge,
    HugePages,
    NoHugePages,
}

/// Returns the size of an OS page. `madvise` rounds a length up, so an assumed size could erase live memory.
#[inline]
pub(crate) fn os_page() -> usize {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if !IS_SIMULATED {
        // SAFETY: the call has no precondition.
        let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
        return usize::try_from(bytes).expect("Linux reports its page size");
    }
    1
}

/// Calls `madvise`, and returns whether it has succeeded.
///
/// # Safety
///
/// The bytes are whole OS pages of one allocation. For [`Advice::Purge`], the three conditions of this module hold.
#[inline]
unsafe fn advise(start: *mut u8, bytes: usize, advice: Advice) -> bool {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if !IS_SIMULATED {
        let advice = match advice {
            Advice::Purge => libc::MADV_DONTNEED,
            Advice::HugePages => libc::MADV_HUGEPAGE,
            Advice::NoHugePages => libc::MADV_NOHUGEPAGE,
        };
        // SAFETY: by the contract. Advice about huge pages changes no contents.
        return unsafe { libc::madvise(start.cast(), bytes, advice) } == 0;
    }
    let _ = (start, bytes, advice);
    false
}

/// The items of one allocation, which have one size and lie one behind the other.
#[derive(Clone, Copy)]
pub(crate) struct Items {
    pub(crate) start: NonNull<u8>,
    /// It is not zero.
    pub(crate) item_bytes: usize,
    pub(crate) len: usize,
    /// The unused bytes of the allocation behind the last item. They are purged with that.
    pub(crate) spare_bytes: usize,
}

impl Items {
    /// Describes a slice. To be purged, all its bytes must be in atomics or cells, or be padding.
    #[inline]
    pub(crate) fn of<T>(slice: &[T]) -> Self {
        let start = NonNull::from(slice).cast();
        Self { start, item_bytes: size_of::<T>(), len: slice.len(), spare_bytes: 0 }
    }

    /// Returns the whole OS pages within a run of items, as offsets from the start.
    #[inline]
    pub(crate) fn os_pages(self, run: Range<usize>, os_page: usize) -> Range<usize> {
        assert!(run.start <= run.end && run.end <= self.len);
        let base = self.start.addr().get();
        let start = (base + run.start * self.item_bytes).next_multiple_of(os_page);
        let spare = if run.end == self.len && !run.is_empty() { self.spare_bytes } else { 0 };
        let end = (base + run.end * self.item_bytes + spare) / os_page * os_page;
        if start < end { start - base..end - base } else { 0..0 }
    }

    /// Gives back the whole OS pages within a run of items. Returns `false` if the OS has kept them.
    ///
    /// A simulation passes each index to `name_words`, to learn the words of that item.
    ///
    /// # Safety
    ///
    /// The items are allocated, and the three conditions of this module hold for the run.
    #[inline]
    pub(crate) unsafe fn purge(self, run: Range<usize>, name_words: NameWords<'_, '_>) -> bool {
        if IS_SIMULATED {
            simulated::store_zeros(run, name_words);
            return true;
        }
        let pages = self.os_pages(run, os_page());
        // SAFETY: by the contract.
        pages.is_empty() || unsafe { self.advise(pages, Advice::Purge) }
    }

    /// Keeps the kernel from refilling purged memory to make huge pages of it. Call it before the first purge.
    ///
    /// The advice lasts, and can add two to the about 65,000 mappings that a process may have. So it covers all items,
    /// and is for large allocations: see [`is_large`](Self::is_large).
    #[inline]
    pub(crate) fn forbid_huge_pages(self) {
        // SAFETY: this advice changes no contents.
        unsafe { self.advise(self.os_pages(0..self.len, os_page()), Advice::NoHugePages) };
    }

    /// Asks for huge pages. Nothing depends on whether the OS gives them.
    #[inline]
    pub(crate) fn ask_for_huge_pages(self) {
        // SAFETY: this advice changes no contents.
        unsafe { self.advise(self.os_pages(0..self.len, os_page()), Advice::HugePages) };
    }

    /// Returns whether the items fill a huge page.
    #[inline]
    pub(crate) fn is_large(self) -> bool {
        self.len * self.item_bytes + self.spare_bytes >= HUGE_PAGE
    }

    /// # Safety
    ///
    /// As for [`advise`], with `pages` from [`os_pages`](Self::os_pages).
    #[inline]
    unsafe fn advise(self, pages: Range<usize>, advice: Advice) -> bool {
        let start = self.start.as_ptr().wrapping_add(pages.start);
        // SAFETY: by the contract.
        !pages.is_empty() && unsafe { advise(start, pages.len(), advice) }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;
    use crate::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn a_run_is_rounded_inwards_for_every_page_size() {
        let start = NonNull::new(core::ptr::without_provenance_mut((1 << 20) + 16)).unwrap();
        let items = Items { start, item_bytes: 1_600, len: 200, spare_bytes: 0 };
        for os_page in [4 << 10, 16 << 10, 64 << 10] {
            for (first, end) in
                (0..200).flat_map(|first| (first..=200).map(move |end| (first, end)))
            {
                let pages = items.os_pages(first..end, os_page);
                assert!((end - first) * 1_600 < pages.len() + 2 * os_page);
                if !pages.is_empty() {
                    assert!(first * 1_600 <= pages.start && pages.end <= end * 1_600);
                    assert_eq!((pages.start + 16) % os_page, 0);
                    assert_eq!(pages.len() % os_page, 0);
                }
            }
        }
    }

    #[test]
    fn only_the_pages_within_a_run_become_zeros() {
        let words = Vec::from_iter((0..100_000).map(|_| AtomicU64::new(1)));
        let items = Items::of(&words);
        // SAFETY: the words are atomics that no other thread has.
        let is_done = unsafe { items.purge(777..77_777, &|at, named| named.atomic(&words[at])) };
        assert_eq!(is_done, IS_SUPPORTED);
        let pages = items.os_pages(777..77_777, os_page());
        for (at, word) in words.iter().enumerate() {
            // Relaxed: the test has only one thread.
            let is_zero = word.load(Ordering::Relaxed) == 0;
            let is_purged = IS_SUPPORTED && pages.contains(&(8 * at));
            assert!(is_zero == is_purged || (IS_SIMULATED && is_purged), "word {at}");
        }
    }
}
