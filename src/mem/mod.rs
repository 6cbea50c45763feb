//! Memory: prefetching, padding, boxed slices, lazily zeroed pages, mapped blocks, and giving memory back.

pub(crate) mod block;
pub(crate) mod boxed;
pub(crate) mod os;
pub(crate) mod prefetch;
pub(crate) mod reserve;
#[cfg(feature = "leases")]
pub(crate) mod spaced;
#[cfg(feature = "leases")]
pub(crate) mod zeroed;
