//! The two clocks of a lock: that of its leases, which stands still, and that of timeouts and reports.

use crate::clock::{Clock, StdClock, TickRate};
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;
use crate::timers::{Timebase, standalone};

/// A clock on which no lease expires.
pub(super) struct StoppedClock;

impl Clock for StoppedClock {
    #[inline(always)]
    fn now(&self) -> u64 {
        crate::leases::STOPPED_AT
    }

    fn rate(&self) -> TickRate {
        TickRate::from_nanos(1_000).expect("a microsecond is a valid tick")
    }
}

/// The clock that runs, with its timers. It is created when a report or the timeout of a task first needs it.
#[allow(missing_debug_implementations, reason = "only a sealed trait names it")]
pub struct Time {
    base: OnceLock<Arc<dyn Timebase>>,
    /// Whether it comes from `clock_of`.
    pub(super) is_borrowed: bool,
}

impl Time {
    pub(super) const fn new() -> Self {
        Self { base: OnceLock::new(), is_borrowed: false }
    }

    #[inline]
    pub(super) fn of(time: Arc<dyn Timebase>) -> Self {
        Self { base: time.into(), is_borrowed: true }
    }

    pub(super) fn get(&self) -> &Arc<dyn Timebase> {
        self.base.get_or_init(|| {
            let time = standalone(StdClock::new());
            time.clone()
                .start_sweeper()
                .expect("failed to start the sweeper thread for a keyed lock");
            time
        })
    }
}
