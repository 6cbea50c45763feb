//! One timer on the renewal thread that many leases share.

use core::task::Waker;

use super::base::Timebase;
use super::timer::Timer;
use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering, fence};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::AtomicU64 as Hint;

/// A [`Timer`] that takes no lock and writes nothing if it fires early enough already.
pub(crate) struct StandingRenewal {
    /// The tick of `timer`.
    tick: AtomicU64,
    /// The [process](crate::threads::fork::process) that set `timer` last. In any other it never fires.
    process: Hint,
    timer: Lock<Timer>,
}

impl StandingRenewal {
    pub(crate) fn new() -> Self {
        Self {
            tick: AtomicU64::new(u64::MAX),
            process: Hint::new(0),
            timer: Lock::new(Timer::default()),
        }
    }

    /// Makes sure that the waker runs by `tick`, and then sees what the caller has written with sequential consistency.
    #[inline]
    pub(crate) fn set(
        &self,
        time: &Arc<dyn Timebase>,
        (now, tick): (u64, u64),
        process: u64,
        waker: impl Fn() -> Waker,
    ) {
        // SeqCst: if this misses the store in `reset`, the fence there comes after the caller's write.
        let fires_in_time = self.tick.load(Ordering::SeqCst) <= tick;
        // Relaxed: a stale value only leads to the lock.
        if !fires_in_time || self.process.load(Ordering::Relaxed) != process {
            self.advance(time, (now, tick), process, &waker);
        }
    }

    #[cold]
    fn advance(
        &self,
        time: &Arc<dyn Timebase>,
        (now, tick): (u64, u64),
        process: u64,
        waker: &dyn Fn() -> Waker,
    ) {
        let mut timer = self.timer.lock();
        timer.set_renewal(time, now, tick, waker);
        // Relaxed, both: the lock orders them against `reset`.
        self.tick.store(timer.tick(), Ordering::Relaxed);
        self.process.store(process, Ordering::Relaxed);
    }

    /// Records that the timer has fired, and returns the tick for which it was set. The waker calls this first.
    pub(crate) fn reset(&self) -> Option<u64> {
        let mut timer = self.timer.lock();
        let tick = timer.is_set().then(|| timer.tick());
        timer.clear();
        // Relaxed: the fence follows.
        self.tick.store(u64::MAX, Ordering::Relaxed);
        drop(timer);
        // SeqCst: pairs with the load in `set`.
        fence(Ordering::SeqCst);
        tick
    }
}
