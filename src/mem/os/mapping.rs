//! Maps memory without the allocator. The mappings are private, so a forked child gets a copy, as of the heap.

use core::ptr::{self, NonNull};

/// Reserves addresses, which take no memory and allow no access. Returns `None` if the OS has none.
///
/// # Safety
///
/// `bytes` and `align` are those of a `Layout`, and positive multiples of an OS page.
#[inline]
pub(crate) unsafe fn reserve(bytes: usize, align: usize) -> Option<NonNull<u8>> {
    // `mmap` aligns only to an OS page, so map more, and trim both ends.
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: it is a new mapping.
    let room = unsafe { libc::mmap(ptr::null_mut(), bytes + align, libc::PROT_NONE, flags, -1, 0) };
    if room == libc::MAP_FAILED {
        return None;
    }
    // Take the highest aligned place. Linux maps downwards, so that can merge with the previous mapping.
    let tail_bytes = room.addr() % align;
    let head_bytes = align - tail_bytes;
    // SAFETY: the head and the tail are whole OS pages of the room, which nothing else has.
    unsafe {
        let start = room.cast::<u8>().add(head_bytes);
        unmap(room.cast(), head_bytes);
        // `munmap` rejects an empty range.
        if tail_bytes > 0 {
            unmap(start.add(bytes), tail_bytes);
        }
        NonNull::new(start)
    }
}

/// Allows reads and writes at reserved addresses, and changes no contents. Returns `false` if the OS has no memory.
///
/// # Safety
///
/// The bytes are whole OS pages of [`reserve`].
#[inline]
pub(crate) unsafe fn commit(start: *mut u8, bytes: usize) -> bool {
    // SAFETY: by the contract.
    unsafe { libc::mprotect(start.cast(), bytes, libc::PROT_READ | libc::PROT_WRITE) == 0 }
}

/// # Safety
///
/// The bytes are whole OS pages of [`reserve`], and nothing uses them any more.
#[inline]
pub(crate) unsafe fn unmap(start: *mut u8, bytes: usize) {
    // SAFETY: by the contract. If `munmap` fails, the range is still ours.
    unsafe {
        if libc::munmap(start.cast(), bytes) != 0 {
            // The process has too many mappings to split one. Leak the addresses, but not the memory.
            libc::madvise(start.cast(), bytes, libc::MADV_DONTNEED);
        }
    }
}
