//! When the sweeper must visit which page, and what it reports.
//!
//! Whether a lease is valid is decided by its word and the clock, at every operation. So a sweep that is late, or that
//! never happens, delays events, waiters and the reuse of memory, and never makes two holders.
//!
//! These are the data alone. The sweep itself is in [`engine::sweep`](crate::table::engine::sweep).

pub(crate) mod schedule;
pub(crate) mod sweep_state;
pub(crate) mod swept;
