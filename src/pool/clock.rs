//! The clock of a pool.

use core::time::Duration;

use crate::clock::{Clock, StdClock, TickRate};
use crate::sync::std_arc::Arc;
use crate::threads::MAX_TERM;
use crate::timers::Timebase;

#[derive(Clone)]
pub(super) enum PoolClock {
    /// The supervisor keeps all deadlines by itself, so the pool needs no other thread.
    System(StdClock),
    /// The clock of some leases, which may stop or jump. Their sweeps fire the timers.
    Of(Arc<dyn Timebase>),
}

impl PoolClock {
    #[inline]
    pub(super) fn now(&self) -> u64 {
        match self {
            Self::System(clock) => clock.now(),
            Self::Of(time) => time.now(),
        }
    }

    #[inline]
    pub(super) fn rate(&self) -> TickRate {
        match self {
            Self::System(clock) => clock.rate(),
            Self::Of(time) => time.rate(),
        }
    }

    /// Returns the ticks for which a lease is valid after a renewal: 9/8 of the term, as for every lease.
    #[inline]
    pub(super) fn validity(&self, term: Duration) -> Result<u64, String> {
        let (rate, problem) = (self.rate(), "the term of a thread pool");
        if rate.ticks_floor(term) == 0 {
            Err(format!("{problem} must be at least one clock tick, and is {term:?}"))
        } else if term > MAX_TERM {
            let advice = "a closure without a limit calls `renew_for(Duration::MAX)`";
            Err(format!("{problem} must be at most 13 days: {advice}"))
        } else {
            Ok(rate.ticks_floor(term + term / 8))
        }
    }
}
