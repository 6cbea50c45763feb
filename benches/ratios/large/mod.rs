//! Large thread pools: peak memory, and the time of a request.

pub(crate) mod busy;
mod kinds;
pub(crate) mod pairs;
