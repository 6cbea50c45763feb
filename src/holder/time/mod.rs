//! The clock of the leases, and timers and timeouts on it.

pub(super) mod base;
pub(super) mod composite;
pub(super) mod sleep;
pub(super) mod standing;
pub(super) mod timeout;
pub(super) mod timer;
#[cfg(feature = "tokio")]
mod tokio;
