//! Memory that becomes resident only as it is used.

use core::alloc::Layout;
use core::ptr::{self, NonNull};
use std::alloc::{alloc_zeroed, handle_alloc_error};

/// Returns `len` values without touching their memory. Models call `zero` for each.
///
/// # Safety
///
/// Outside of models, zeroed memory is a valid `T`.
pub(crate) unsafe fn zeroed<T>(len: usize, zero: fn() -> T) -> Box<[T]> {
    let layout = Layout::array::<T>(len).expect("it fits into the address space");
    if const { cfg!(any(leasehold_loom, leasehold_shuttle)) || size_of::<T>() == 0 } {
        return (0..len).map(|_| zero()).collect();
    }
    if len == 0 {
        return Box::default();
    }
    // SAFETY: the layout is not empty and is that of the slice, whose values are valid by the contract.
    unsafe {
        let start =
            NonNull::new(alloc_zeroed(layout)).unwrap_or_else(|| handle_alloc_error(layout));
        Box::from_raw(ptr::slice_from_raw_parts_mut(start.as_ptr().cast(), len))
    }
}
