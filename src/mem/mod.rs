//! Control over cache lines and pages: prefetching, padding and lazily zeroed memory.

pub(crate) mod prefetch;
pub(crate) mod spaced;
pub(crate) mod zeroed;
