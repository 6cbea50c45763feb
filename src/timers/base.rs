//! A clock with its timers, behind a trait object.
#![cfg_attr(
    not(all(feature = "distributed", feature = "jobs")),
    allow(dead_code, reason = "remote leases and the job queue use the rest")
)]

use core::task::Waker;
use core::time::Duration;
use std::io;

use super::driver::TimeDriver;
use super::queue::TimerId;
use crate::clock::TickRate;
use crate::sync::close_signal::CloseSignal;
use crate::sync::std_arc::Arc;

/// Stands for `None` in [`Timebase::now_if_granting`]. The fast path rejects late ticks anyway, and so saves a branch.
pub(crate) const NOT_GRANTING: u64 = u64::MAX;

/// The time by which leases expire: a table's, or a [standalone](super::standalone) one.
pub(crate) trait Timebase: Send + Sync {
    fn driver(&self) -> &TimeDriver;

    /// Returns the current tick.
    fn now(&self) -> u64;

    /// Returns the current tick if the driver [is granting](TimeDriver::is_granting) this term, and otherwise [`NOT_GRANTING`].
    ///
    /// It is a trait method so that the fast path makes one dynamic call.
    fn now_if_granting(&self, term: u64) -> u64 {
        if self.driver().is_granting(term) { self.now() } else { NOT_GRANTING }
    }

    /// Returns whether the clock is tokio's and is paused, so that it jumps whenever the runtime is idle.
    fn is_paused(&self) -> bool {
        false
    }

    /// Returns whether the calling thread is inside the table's listener, and so must not wait for a lease.
    fn is_in_listener(&self) -> bool {
        false
    }

    /// Starts the sweeper, which fires timers and hands expired leases over, unless it runs in this process.
    fn start_sweeper(self: Arc<Self>) -> io::Result<()>;

    /// Does the work of the sweeper, and returns the time until more is due.
    fn sweep_due(&self) -> Option<Duration>;

    /// Rejects all further terms, and raises the close signal. Timers still fire.
    fn close(&self);
}

impl dyn Timebase + '_ {
    #[inline]
    pub(crate) fn rate(&self) -> TickRate {
        self.driver().rate
    }

    /// Converts a time to ticks, up to the longest term.
    pub(crate) fn ticks_at_most(&self, time: Duration) -> u64 {
        let driver = self.driver();
        driver.rate.ticks_floor(time.min(driver.max_term))
    }

    /// Returns whether the sweeper runs, or sweeps are manual.
    #[inline]
    pub(crate) fn is_swept(&self) -> bool {
        self.driver().sweeper.is_started()
    }

    pub(crate) fn is_swept_by_hand(&self) -> bool {
        self.driver().sweeper.is_by_hand()
    }

    /// Sweeps for a caller, and waits for the work that the timers have [offloaded](super::offloaded).
    pub(crate) fn sweep_and_wait(&self) -> Option<Duration> {
        self.driver().offloaded.sweep_and_wait(&|| self.sweep_due())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.driver().is_closed()
    }

    pub(crate) fn close_signal(&self) -> &CloseSignal {
        &self.driver().close_signal
    }

    /// Wakes a task when the clock has reached a tick. [`Timer`](super::Timer) wraps this.
    pub(crate) fn wake_at(&self, tick: u64, waker: Waker) -> TimerId {
        self.driver().timers.set(tick, waker)
    }
}
