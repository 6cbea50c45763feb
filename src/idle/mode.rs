//! Decides how the leases of one `Leases` are kept during long calls and waits.
#![cfg_attr(not(feature = "jobs"), allow(dead_code, reason = "the job queue uses the rest"))]

use core::task::Waker;
use core::time::Duration;

use super::word::{OnWakeUp, Probing};
use crate::timers::TimeDriver;

/// A deadline in a table is at most its longest term away. With less than this, an ordinary stall of the sweeper would end
/// its idle leases.
const LONGEST_TERM_MIN: Duration = Duration::from_hours(1);

/// What keeps an idle lease beyond its term.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum IdleMode {
    /// One distant deadline. A waiting task is probed while its lease is wanted.
    DistantDeadline,
    /// Renewals by a timer, as others read the deadline. Those may want any lease, so every waiting task is probed.
    ProbedTimers,
    /// Renewals by a timer, and no probes. Tests count renewals, poll their tasks by hand, and simulate pauses by jumps.
    Timers,
}

/// Where the deadlines of the leases are stored.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Storage {
    /// Where only these leases read them.
    Private,
    /// In a table that has no other handle.
    SoleTable,
    /// In a table that has other callers, or with a grantor. Those could not have a task probed.
    Shared,
    /// As for `Private`, in a test that wants the production mode on a simulated clock.
    #[cfg(feature = "_test_hooks")]
    PrivateAsInProduction,
}

impl IdleMode {
    /// Chooses the mode. `on_fork` makes the waker that shortens distant deadlines in a forked child.
    pub(crate) fn choose(driver: &TimeDriver, storage: Storage, on_fork: Waker) -> Self {
        let allows_distant_deadlines = match storage {
            #[cfg(feature = "_test_hooks")]
            Storage::PrivateAsInProduction => true,
            _ if driver.is_simulated => return Self::Timers,
            Storage::Private => true,
            Storage::SoleTable => driver.max_term >= LONGEST_TERM_MIN,
            Storage::Shared => false,
        };
        // Only the first leases on a clock hear of a fork.
        if allows_distant_deadlines && driver.after_fork.set(on_fork).is_ok() {
            Self::DistantDeadline
        } else {
            Self::ProbedTimers
        }
    }

    /// Returns when a task is probed, if its lease has the `usual` need with a distant deadline.
    pub(crate) fn probing(self, usual: Probing) -> Probing {
        match self {
            Self::DistantDeadline => usual,
            Self::ProbedTimers => Probing::Always,
            // No request finds the relay of a wait that timers keep.
            Self::Timers => Probing::OnRequest,
        }
    }

    /// Returns what limits the time of a task that its event has woken.
    pub(crate) fn on_wake_up(self) -> OnWakeUp {
        match self {
            Self::DistantDeadline => OnWakeUp::CountStrikes,
            Self::ProbedTimers | Self::Timers => OnWakeUp::StopRenewals,
        }
    }
}
