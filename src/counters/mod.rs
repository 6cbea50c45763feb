//! What the index and the table count and measure, in memory that each thread has for itself.

pub(crate) mod measures;
mod recent;
pub(crate) mod stripes;
