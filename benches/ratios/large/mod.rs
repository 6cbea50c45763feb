//! The time of a request in a large thread pool.

mod kinds;
pub(crate) mod pairs;
