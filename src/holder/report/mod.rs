//! Reports about leases: their ends, who holds what, recordings and trace events.

pub(super) mod deadlock;
pub(super) mod ends;
pub(super) mod holdings;
pub(super) mod recorder;
pub(super) mod recordings;
#[cfg(feature = "tracing")]
pub(super) mod trace;
