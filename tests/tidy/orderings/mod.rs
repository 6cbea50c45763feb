//! The atomic operations of the source, and the results of `tools/orderings` for them.

pub(crate) mod results;
pub(crate) mod sites;
