//! The clock of the leases, timers on it, and the thread that renews leases in the background.

pub(super) mod base;
pub(super) mod composite;
pub(super) mod renewal_thread;
pub(super) mod sleep;
pub(super) mod timeout;
pub(super) mod timer;
#[cfg(feature = "tokio")]
mod tokio;
