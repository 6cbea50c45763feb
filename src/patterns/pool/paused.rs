//! Keeps tokio's paused clock from jumping while a closure is pending.
//!
//! A paused runtime jumps to its next timer whenever it is idle. It is idle while its tasks wait for another thread, so
//! every closure would look hung. It does not jump while a `spawn_blocking` call runs, and so one stands in for each closure.

use core::time::Duration;

use crate::holder::Leases;
use crate::sync::std_channel;

/// Holds the clock until it is dropped.
pub(super) type ClockHold = std_channel::Sender<()>;

pub(super) struct PausedClock {
    #[cfg(feature = "tokio")]
    of: Option<(tokio::runtime::Handle, Leases<u64>, Duration)>,
}

#[cfg(feature = "tokio")]
impl PausedClock {
    #[inline]
    pub(super) fn new(leases: &Leases<u64>, term: Duration) -> Self {
        let runtime = tokio::runtime::Handle::try_current().ok();
        Self { of: runtime.map(|runtime| (runtime, leases.clone(), term)) }
    }

    /// Holds the clock if it is paused, for at most one term of real time.
    #[inline]
    pub(super) fn hold(&self) -> Option<ClockHold> {
        let (runtime, _, term) =
            self.of.as_ref().filter(|(_, leases, _)| leases.is_clock_paused())?;
        let ((hold, released), term) = (std_channel::channel(), *term);
        runtime.spawn_blocking(move || released.recv_timeout(term));
        Some(hold)
    }
}

#[cfg(not(feature = "tokio"))]
impl PausedClock {
    pub(super) fn new(_: &Leases<u64>, _: Duration) -> Self {
        Self {}
    }

    pub(super) fn hold(&self) -> Option<ClockHold> {
        None
    }
}
