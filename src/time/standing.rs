//! One timer on the renewal thread that many leases share.

use core::task::Waker;

use super::base::Timebase;
use super::timer::{Reading, Timer};
use crate::sync::atomic::{AtomicU64, Ordering, fence};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::AtomicU64 as Hint;
use crate::sync::{Lock, panics};

/// A [`Timer`] that takes no lock and writes nothing if it fires early enough already.
pub(crate) struct StandingRenewal {
    /// The tick of `timer`.
    tick: AtomicU64,
    /// For how many ticks the thread was to sleep when `timer` was set. A jump of the clock does not shorten that.
    sleep: Hint,
    /// The [process](crate::threads::fork::process) that set `timer` last. In any other it never fires.
    process: Hint,
    /// With its waker, which is made once.
    timer: Lock<(Timer, Option<Waker>)>,
}

impl StandingRenewal {
    pub(crate) fn new() -> Self {
        Self {
            tick: AtomicU64::new(u64::MAX),
            sleep: Hint::new(0),
            process: Hint::new(0),
            timer: Lock::new((Timer::default(), None)),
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
        // Relaxed: it matters only after a jump, which is far older than any stale value.
        let may_oversleep = self.sleep.load(Ordering::Relaxed) > tick.saturating_sub(now);
        // Relaxed: a stale value only leads to the lock.
        if !fires_in_time || may_oversleep || self.process.load(Ordering::Relaxed) != process {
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
        // Other threads rely on this timer, and the caller may have been paused since it read `now`.
        let fresh =
            if time.is_swept_by_hand() { None } else { panics::catch(|| Reading::new(&**time)) };
        let (timer, kept) = &mut *self.timer.lock();
        let waker = kept.get_or_insert_with(waker);
        // Set it again even if its tick stays, as the clock may have jumped.
        let tick = tick.min(timer.tick());
        timer.clear();
        timer.set_renewal(time, fresh.unwrap_or(Reading::late(now)), tick, &|| waker.clone());
        // Relaxed, all: the lock orders them against `reset`.
        self.sleep.store(fresh.map_or(0, |now| tick.saturating_sub(now.tick)), Ordering::Relaxed);
        self.tick.store(timer.tick(), Ordering::Relaxed);
        self.process.store(process, Ordering::Relaxed);
    }

    /// Records that the timer has fired, and returns the tick for which it was set. The waker calls this first.
    pub(crate) fn reset(&self) -> Option<u64> {
        let mut locked = self.timer.lock();
        let (timer, _) = &mut *locked;
        let tick = timer.is_set().then(|| timer.tick());
        timer.clear();
        // Relaxed: the fence follows.
        self.tick.store(u64::MAX, Ordering::Relaxed);
        drop(locked);
        // SeqCst: pairs with the load in `set`.
        fence(Ordering::SeqCst);
        tick
    }
}
