//! The processor's prefetch instructions.

/// Prefetches the cache line at `at`, on x86-64. Any address is allowed, as it is not accessed.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn prefetch<T>(at: *const T) {
    cfg_select! {
        all(target_arch = "x86_64", target_feature = "sse") => {
            use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: by the condition above the processor has the instruction, which does not fault.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(at.cast()) };
        }
        _ => _ = at,
    }
}

/// Like [`prefetch`], but takes the line from other cores at once, so that a CAS needs no second round trip.
#[cfg(any(feature = "leases", feature = "sessions"))]
#[inline(always)]
pub(crate) fn prefetch_for_write<T>(at: *const T) {
    // The intrinsic emits this only with an unstable target feature. Processors that lack it execute it as a no-op.
    cfg_select! {
        all(target_arch = "x86_64", not(miri)) => {
            // SAFETY: the instruction does not fault, and changes neither memory nor flags.
            unsafe {
                core::arch::asm!("prefetchw [{}]", in(reg) at, options(nostack, preserves_flags, readonly));
            }
        }
        _ => _ = at,
    }
}
