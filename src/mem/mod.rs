//! Memory: prefetching, padding, boxed slices and lazily zeroed pages.

pub(crate) mod boxed;
pub(crate) mod prefetch;
pub(crate) mod spaced;
pub(crate) mod zeroed;
