//! Who holds what, and who waits for whom, across all ways to grant.

pub(super) mod deadlock;
pub(super) mod holdings;
mod wait_graph;
