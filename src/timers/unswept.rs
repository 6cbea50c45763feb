//! Timeouts on a clock that has no sweeper. Their owner has a thread that fires them, as a pool has its supervisor.

use core::task::Waker;

use super::queue::Timers;
use super::stripes::{Entry, Stripe, Stripes};
use crate::sync::std_arc::Arc;
use crate::threads::alarm::Alarm;

/// The number of timeouts that one call fires, as many as one turn of a sweeper does.
const TIMEOUTS_PER_TURN: usize = 2_048;

pub(crate) struct UnsweptTimeouts {
    timers: Timers,
    stripes: Stripes,
}

impl UnsweptTimeouts {
    #[inline]
    pub(crate) fn new() -> Self {
        // No sweeper sets this alarm, so it never rings.
        Self { timers: Timers::new(Arc::new(Alarm::new(0))), stripes: Stripes::default() }
    }

    /// Adds a timeout. If [`next_tick`](Self::next_tick) may have fallen, calls `wake_owner` under a lock.
    #[inline]
    pub(crate) fn add(&self, tick: u64, waker: Waker, wake_owner: &dyn Fn()) -> Entry {
        let stripe = self.stripes.own().get_or_init(|| Arc::new(Stripe::new(None)));
        Entry::new(stripe, &self.timers, tick, waker, wake_owner)
    }

    /// Returns the wakers of some timeouts that are due. If others are left, the next tick is due too.
    #[inline]
    pub(crate) fn take_due(&self, now: u64) -> Vec<Waker> {
        // These timers wake nothing, so this runs no user code.
        if !self.timers.fire(now, usize::MAX) {
            return Vec::new();
        }
        self.stripes.take_due(&self.timers, now, TIMEOUTS_PER_TURN)
    }

    /// Returns the tick by which the owner must call [`take_due`](Self::take_due), or `u64::MAX`.
    #[inline]
    pub(crate) fn next_tick(&self) -> u64 {
        self.timers.next()
    }
}
