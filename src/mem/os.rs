//! Advises the OS about memory: purges it, and decides where there are huge pages.
//!
//! Stale handles may read a page of the table, a slot or a cell for days, so none is freed before its owner. To *purge* it
//! with `madvise(MADV_DONTNEED)` takes the physical memory instead, and the addresses read as zeros from then on.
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
//!
//! # Quirks of Linux
//!
//! The sources are in the kernel's tree, the first three under `Documentation`.
//!
//! | Quirk | Source | So this module |
//! |---|---|---|
//! | A huge page that is purged in part stays allocated until memory is short. | `mm/transhuge.rst`, "Partial unmap" | first splits it with `MADV_COLD` |
//! | `khugepaged` refills purged memory to make huge pages. | `admin-guide/mm/transhuge.rst`, `max_ptes_none` | forbids them there |
//! | A purge can clear the tags of a live block. | `arch/arm64/memory-tagging-extension.rst` | leaves tagged addresses alone |
//! | `mprotect` faults a locked mapping in when it becomes writable. | `mprotect_fixup` in `mm/mprotect.c` | lets a block ask for huge pages before that |
//! | On hugetlbfs, 5.18 to 6.0 round the length of a purge up. | `madvise_dontneed_free_valid_vma` in `mm/madvise.c` | purges nothing that rejects `MADV_COLD`, unless all memory does |
//! | Advice about huge pages splits a mapping, even beyond the allocation's life. A process may have 65,530. | `max_map_count` in `proc_sys_vm(5)` | advises only large allocations |

#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) mod mapping;
pub(crate) mod simulated;

use core::ops::Range;
use core::ptr::{self, NonNull};
use std::io;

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

/// A smaller allocation gets no advice, and may be refilled after a purge.
///
/// Advice costs two mappings, and the neighbours' huge pages. With a lower limit, many holders deny those to most of the
/// heap. With a higher one, the kernel refills more of a table's early chunks.
const ADVISED_BYTES_MIN: usize = 512 << 10;

/// What [`advise`] tells the OS about some memory.
#[derive(Clone, Copy)]
enum Advice {
    /// Splits a huge page that the range covers in part. Locked memory and hugetlbfs reject it.
    Cold,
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

/// Calls `madvise`.
///
/// # Safety
///
/// For [`Advice::Purge`], the bytes are whole OS pages of one allocation, and the three conditions of this module hold.
/// Other advice changes no contents.
#[inline]
unsafe fn advise(start: *mut u8, bytes: usize, advice: Advice) -> Result<(), io::ErrorKind> {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if !IS_SIMULATED {
        let advice = match advice {
            Advice::Cold => libc::MADV_COLD,
            Advice::Purge => libc::MADV_DONTNEED,
            Advice::HugePages => libc::MADV_HUGEPAGE,
            Advice::NoHugePages => libc::MADV_NOHUGEPAGE,
        };
        // SAFETY: by the contract.
        let status = unsafe { libc::madvise(start.cast(), bytes, advice) };
        return if status == 0 { Ok(()) } else { Err(io::Error::last_os_error().kind()) };
    }
    let _ = (start, bytes, advice);
    Err(io::ErrorKind::Unsupported)
}

/// Returns whether [`Advice::Cold`] fails on all memory: under a seccomp filter, or before Linux 5.4, which cannot purge
/// hugetlbfs either.
#[inline]
fn lacks_cold() -> bool {
    // A kernel that takes the advice reports that nothing is mapped there.
    // SAFETY: it is no purge.
    let advised = unsafe { advise(ptr::null_mut(), os_page(), Advice::Cold) };
    advised.is_err_and(|kind| kind != io::ErrorKind::OutOfMemory)
}

/// Returns whether a huge page has no room for more than `len` items.
#[inline]
pub(super) fn fills_huge_page(item_bytes: usize, len: usize) -> bool {
    (len + 1) * item_bytes > HUGE_PAGE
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
    #[cfg(feature = "leases")]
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
    /// They stay away only after [`prepare_purge`](Self::prepare_purge).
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
        let os_page = os_page();
        let pages = self.os_pages(run, os_page);
        if pages.is_empty() {
            return true;
        }
        // The top byte of an address is its tag.
        let base = self.start.addr().get();
        if base as u64 >> 56 != 0 {
            return false;
        }
        // Only the huge pages at the two ends can reach beyond the run. In a short run, they are the same one.
        // SAFETY: it is no purge.
        let split = |at| unsafe { self.advise(at..at + os_page, Advice::Cold) } || lacks_cold();
        let last = pages.end - os_page;
        let is_short = (base + pages.start) / HUGE_PAGE == (base + last) / HUGE_PAGE;
        let may_purge = split(pages.start) && (is_short || split(last));
        // SAFETY: by the contract.
        may_purge && unsafe { self.advise(pages, Advice::Purge) }
    }

    /// Forbids huge pages in all items, unless the allocation is small. A shrink calls it before its first purge.
    #[inline]
    pub(crate) fn prepare_purge(self) {
        if !IS_SIMULATED && self.bytes() >= ADVISED_BYTES_MIN {
            // SAFETY: it is no purge.
            unsafe { self.advise(self.os_pages(0..self.len, os_page()), Advice::NoHugePages) };
        }
    }

    /// Asks for huge pages, if the items fill one. Nothing depends on whether the OS obeys.
    #[inline]
    pub(crate) fn ask_for_huge_pages(self) {
        if fills_huge_page(self.item_bytes, self.len) {
            // SAFETY: it is no purge.
            unsafe { self.advise(self.os_pages(0..self.len, os_page()), Advice::HugePages) };
        }
    }

    /// Returns the size of the allocation.
    #[inline]
    fn bytes(self) -> usize {
        self.len * self.item_bytes + self.spare_bytes
    }

    /// Returns whether the OS has taken the advice.
    ///
    /// # Safety
    ///
    /// As for [`advise`], with `pages` as the offsets of whole OS pages.
    #[inline]
    unsafe fn advise(self, pages: Range<usize>, advice: Advice) -> bool {
        let start = self.start.as_ptr().wrapping_add(pages.start);
        // SAFETY: by the contract.
        !pages.is_empty() && unsafe { advise(start, pages.len(), advice) }.is_ok()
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

    /// The mapping needs no pool of huge pages, as nothing touches it.
    #[cfg(all(target_os = "linux", target_arch = "x86_64", not(any(miri, leasehold_tiny))))]
    #[test]
    fn nothing_is_purged_on_hugetlbfs_or_at_a_tagged_address() {
        let is_purged = |start: *mut libc::c_void| {
            let start = NonNull::new(start.cast()).unwrap();
            let items = Items { start, item_bytes: 4_096, len: 512, spare_bytes: 0 };
            // SAFETY: nothing else uses the memory.
            unsafe { items.purge(0..1, &|_, _| ()) }
        };
        // x86-64 rejects a tagged address itself, so check that the kernel is not asked.
        // SAFETY: it is this thread's `errno`.
        unsafe { *libc::__errno_location() = 0 };
        assert!(!is_purged(ptr::without_provenance_mut(0x0b00_7000_0000_0000)));
        assert_eq!(io::Error::last_os_error().raw_os_error(), Some(0));

        let flags =
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_HUGETLB | libc::MAP_NORESERVE;
        // SAFETY: it is a new mapping.
        let start =
            unsafe { libc::mmap(ptr::null_mut(), HUGE_PAGE, libc::PROT_READ, flags, -1, 0) };
        assert!(start == libc::MAP_FAILED || !is_purged(start));
    }
}
