//! The CAS loop of the standard library's atomics, under a name that works on every supported compiler.
//!
//! Rust 1.99 deprecates `fetch_update` in favour of `try_update`, which needs Rust 1.95.

use crate::sync::std_atomic::{AtomicPtr, AtomicU32, AtomicU64, AtomicUsize, Ordering};

pub(crate) trait CasLoop {
    type Value;

    /// Applies `update` to the value until a CAS stores its result, or it returns `None`.
    ///
    /// Returns the previous value, as `Ok` if it was replaced. `failure` is the ordering of the loads.
    fn cas_loop(
        &self,
        success: Ordering,
        failure: Ordering,
        update: impl FnMut(Self::Value) -> Option<Self::Value>,
    ) -> Result<Self::Value, Self::Value>;
}

macro_rules! impl_cas_loop {
    ($atomic:ty, $value:ty $(, $pointee:ident)?) => {
        impl $(<$pointee>)? CasLoop for $atomic {
            type Value = $value;

            #[inline(always)]
            fn cas_loop(
                &self,
                success: Ordering,
                failure: Ordering,
                update: impl FnMut($value) -> Option<$value>,
            ) -> Result<$value, $value> {
                #[allow(deprecated, deprecated_in_future, reason = "`try_update` needs Rust 1.95")]
                self.fetch_update(success, failure, update)
            }
        }
    };
}

impl_cas_loop!(AtomicU32, u32);
impl_cas_loop!(AtomicU64, u64);
impl_cas_loop!(AtomicUsize, usize);
impl_cas_loop!(AtomicPtr<T>, *mut T, T);
#[cfg(leasehold_shuttle)]
impl_cas_loop!(crate::sync::atomic::AtomicU64, u64);
#[cfg(leasehold_shuttle)]
impl_cas_loop!(crate::sync::atomic::AtomicPtr<T>, *mut T, T);
