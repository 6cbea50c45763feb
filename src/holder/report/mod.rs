//! Reports about leases: their ends, who holds what, and recordings.

pub(super) mod deadlock;
pub(super) mod end;
pub(super) mod ends;
pub(super) mod holdings;
pub(super) mod outboxes;
pub(super) mod recordings;
mod wait_graph;
