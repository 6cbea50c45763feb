//! Memory that becomes resident only as it is used.
//!
//! An allocator that reuses memory has to write the zeros. For a large slice that takes milliseconds, and makes all of it
//! resident. So on Linux such a slice is a mapping of its own, which the kernel zeroes page by page.

use core::alloc::Layout;
use core::mem::DropGuard;
use core::ops::Deref;
use core::ptr::NonNull;
use std::alloc;

#[cfg(any(target_os = "linux", target_os = "android"))]
use super::os::{HUGE_PAGE, IS_SIMULATED, mapping, os_page};
use crate::sync::IS_MODEL;
#[cfg(feature = "_test_hooks")]
use crate::sync::std_atomic::AtomicUsize;
#[cfg(all(feature = "_test_hooks", any(target_os = "linux", target_os = "android")))]
use crate::sync::std_atomic::Ordering;

/// The size of all slices that are mapped now, which a counting allocator misses.
#[cfg(feature = "_test_hooks")]
pub static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A boxed slice whose memory is not touched before its values are.
pub(crate) struct Zeroed<T>(NonNull<[T]>);

// SAFETY: it owns its values, as a box does.
unsafe impl<T: Send> Send for Zeroed<T> {}
// SAFETY: as above.
unsafe impl<T: Sync> Sync for Zeroed<T> {}

impl<T> Zeroed<T> {
    /// Returns `len` values. Models call `zero` for each.
    ///
    /// # Safety
    ///
    /// Outside of models, zeroed memory is a valid `T`.
    pub(crate) unsafe fn new(len: usize, zero: fn() -> T) -> Self {
        let start = allocate(Layout::array::<T>(len).expect("capacity overflow")).cast::<T>();
        if IS_MODEL {
            for at in 0..len {
                // SAFETY: the memory has room for `len` values.
                unsafe { start.add(at).write(zero()) };
            }
        }
        Self(NonNull::slice_from_raw_parts(start, len))
    }
}

impl<T> Deref for Zeroed<T> {
    type Target = [T];

    #[inline(always)]
    fn deref(&self) -> &[T] {
        // SAFETY: the values are valid by the contract of `new`.
        unsafe { self.0.as_ref() }
    }
}

impl<T> Drop for Zeroed<T> {
    fn drop(&mut self) {
        let layout = Layout::for_value::<[T]>(self);
        // SAFETY: `new` has allocated it with that layout, and the guard runs after the last use.
        let _free = DropGuard::new(self.0.cast(), |start| unsafe { free(start, layout) });
        // SAFETY: the values are valid, and this owns them.
        unsafe { self.0.drop_in_place() };
    }
}

/// Returns the size of the mapping for a slice, if it gets one.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn mapping_bytes(layout: Layout) -> Option<usize> {
    (layout.size() >= HUGE_PAGE && !IS_SIMULATED).then(|| layout.size().next_multiple_of(os_page()))
}

/// Returns zeroed memory. If there is none, calls [`alloc::handle_alloc_error`].
fn allocate(layout: Layout) -> NonNull<u8> {
    if layout.size() == 0 {
        return layout.dangling_ptr();
    }
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if let Some(bytes) = mapping_bytes(layout) {
        // Relaxed: the count is only a statistic.
        #[cfg(feature = "_test_hooks")]
        MAPPED_BYTES.fetch_add(bytes, Ordering::Relaxed);
        // SAFETY: the size and the alignment are whole OS pages.
        let reserved = unsafe { mapping::reserve(bytes, layout.align().max(os_page())) };
        // SAFETY: the addresses are reserved.
        let start = reserved.filter(|start| unsafe { mapping::commit(start.as_ptr(), bytes) });
        return start.unwrap_or_else(|| alloc::handle_alloc_error(layout));
    }
    // SAFETY: the size is not zero.
    let start = NonNull::new(unsafe { alloc::alloc_zeroed(layout) });
    start.unwrap_or_else(|| alloc::handle_alloc_error(layout))
}

/// # Safety
///
/// [`allocate`] has returned the memory for this layout, and nothing uses it any more.
unsafe fn free(start: NonNull<u8>, layout: Layout) {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if let Some(bytes) = mapping_bytes(layout) {
        // Relaxed: the count is only a statistic.
        #[cfg(feature = "_test_hooks")]
        MAPPED_BYTES.fetch_sub(bytes, Ordering::Relaxed);
        // SAFETY: by the contract.
        return unsafe { mapping::unmap(start.as_ptr(), bytes) };
    }
    if layout.size() > 0 {
        // SAFETY: by the contract.
        unsafe { alloc::dealloc(start.as_ptr(), layout) };
    }
}

/// A [`Zeroed`] slice of values that fill one cache line each, and begin on one.
///
/// It is aligned by hand, as the allocator would write the zeros of an over-aligned block.
pub(crate) struct AlignedZeroed<T> {
    /// Points into `_memory`.
    values: NonNull<[T]>,
    /// It has one spare value.
    _memory: Zeroed<T>,
}

impl<T> AlignedZeroed<T> {
    /// # Safety
    ///
    /// Outside of models, `T` is a row of words of one type, which are valid if zeroed and need no drop.
    pub(crate) unsafe fn new(len: usize, zero: fn() -> T) -> Self {
        const { assert!(IS_MODEL || size_of::<T>() == 64) };
        // SAFETY: by the contract.
        let memory = unsafe { Zeroed::new(len + usize::from(!IS_MODEL), zero) };
        let first = memory.0.cast::<T>();
        let skipped = if IS_MODEL { 0 } else { first.addr().get().wrapping_neg() % 64 };
        // SAFETY: this skips less than the spare value.
        let first = unsafe { first.byte_add(skipped) };
        Self { values: NonNull::slice_from_raw_parts(first, len), _memory: memory }
    }
}

impl<T> Deref for AlignedZeroed<T> {
    type Target = [T];

    #[inline(always)]
    fn deref(&self) -> &[T] {
        // SAFETY: they are within `_memory`, and by the contract of `new` any of its words may be a value's first.
        unsafe { self.values.as_ref() }
    }
}
