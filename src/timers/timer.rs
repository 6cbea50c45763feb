//! A re-armable timer on the clock of the leases.

use core::task::Waker;
use std::time::Instant;

use super::base::Timebase;
use super::queue::TimerId;
use crate::sync::std_arc::Arc;
use crate::sync::time as system;
use crate::threads::shared_thread::{RenewalId, SharedThread};

/// A reading of the leases' clock, by which a tick is converted to the system's time.
#[derive(Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) tick: u64,
    /// The system's time just before. `None` with manual sweeps, as only the renewal thread needs it.
    before: Option<Instant>,
}

impl Reading {
    /// Reads both clocks. However long the thread is paused from here on, a timer set with this is not late.
    pub(crate) fn new(time: &dyn Timebase) -> Self {
        let before = (!time.is_swept_by_hand()).then(system::now);
        Self { tick: time.now(), before }
    }
}

/// Wakes a waker at the earliest tick that it was set for. Dropping the timer cancels it.
///
/// An owner that shares its timer keeps it under the lock of the state that it serves, and sets it under that lock. The
/// waker takes the same lock, [clears](Self::clear) the timer, and sets it again for whatever is still to come. So a
/// timer cannot fire before it is stored, and a wake-up that was already under way when it was cleared does no harm.
///
/// Setting and clearing never wake the waker, but may drop it. Under a lock, use a waker that owns no user data.
pub(crate) struct Timer {
    /// [`u64::MAX`] if the timer is not set.
    tick: u64,
    armed: Option<Armed>,
}

/// Which thread fires a timer.
enum Armed {
    Sweeper(Arc<dyn Timebase>, TimerId),
    Renewals(RenewalId),
}

impl Default for Timer {
    fn default() -> Self {
        Self { tick: u64::MAX, armed: None }
    }
}

impl Timer {
    /// Returns the tick that the timer is set for, or [`u64::MAX`].
    #[inline]
    pub(crate) fn tick(&self) -> u64 {
        self.tick
    }

    /// Returns whether the timer was set and not cleared since, even if it has fired.
    pub(crate) fn is_set(&self) -> bool {
        self.armed.is_some()
    }

    /// Makes the sweeper wake a waker at `tick`, unless the timer fires by then anyway.
    pub(crate) fn set(
        &mut self,
        time: &Arc<dyn Timebase>,
        tick: u64,
        waker: impl FnOnce() -> Waker,
    ) {
        if !self.fires_by(tick) {
            self.arm(time, tick, waker());
        }
    }

    fn arm(&mut self, time: &Arc<dyn Timebase>, tick: u64, waker: Waker) {
        if !time.is_swept() {
            // If the system refuses to start the thread, the next request for a lease reports that.
            let _ = time.clone().start_sweeper();
        }
        *self = Self { tick, armed: Some(Armed::Sweeper(time.clone(), time.wake_at(tick, waker))) };
    }

    /// Like [`set`](Self::set), but on the thread that only renews leases. The waker must run no user code.
    ///
    /// Falls back to the sweeper if sweeps are manual or the thread cannot start. The caller reads `now` before
    /// it locks, because a clock is user code.
    pub(crate) fn set_renewal(
        &mut self,
        time: &Arc<dyn Timebase>,
        now: Reading,
        tick: u64,
        waker: &dyn Fn() -> Waker,
    ) {
        if matches!(&self.armed, Some(Armed::Renewals(timer)) if timer.is_stale()) {
            // The thread stayed behind in a fork. Only leases whose work asks again are renewed in the child.
            self.clear();
        }
        if let Some(before) = now.before.filter(|_| !self.fires_by(tick)) {
            let after = time.rate().duration_floor(tick.saturating_sub(now.tick));
            if let Ok(timer) = SharedThread::renew_at(before + after, waker()) {
                *self = Self { tick, armed: Some(Armed::Renewals(timer)) };
            }
        }
        self.set(time, tick, waker);
    }

    /// Cancels the timer, so that it can be set for any tick.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    fn fires_by(&self, tick: u64) -> bool {
        self.is_set() && self.tick <= tick
    }
}

impl Drop for Armed {
    fn drop(&mut self) {
        match self {
            Self::Sweeper(time, timer) => time.driver().timers.clear(*timer),
            Self::Renewals(timer) => timer.cancel(),
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::table::lease_table::LeaseTable;

    #[test]
    fn only_the_earliest_tick_stays_scheduled_until_it_is_cleared_or_dropped() {
        let builder = LeaseTable::<u64>::builder().clock(ManualClock::new());
        let table = builder.sweep_by_hand().build().unwrap();
        let time: Arc<dyn Timebase> = table.engine().clone();
        let (scheduled, waker) = (|| table.engine().time.timers.next(), || Waker::noop().clone());
        let mut timer = Timer::default();
        for (tick, earliest) in [(9, 9), (5, 5), (7, 5)] {
            timer.set(&time, tick, waker);
            assert_eq!((timer.tick(), scheduled()), (earliest, earliest));
        }
        timer.clear();
        assert_eq!(scheduled(), u64::MAX);
        timer.set_renewal(&time, Reading::new(&*time), 20, &waker);
        assert_eq!(scheduled(), 20, "a table that is swept by hand has no renewal thread");
        drop(timer);
        assert_eq!(scheduled(), u64::MAX);
    }
}
