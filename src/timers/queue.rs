//! Timers, which wake tasks at a tick of a clock. The sweep does so.

use core::iter;
use core::mem::{self, ManuallyDrop};
use core::task::Waker;

use crate::collections::deadlines::{DeadlineKey, Deadlines};
use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering, fence};
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;
use crate::sync::wake::{WakeOnDrop, wake_tasks};
use crate::threads::alarm::Alarm;

/// Set in the tick of the standing timer until the alarm was checked for it. Such a tick looks late, so no thread relies
/// on one that is paused in between.
const UNANNOUNCED: u64 = 1 << 63;

/// Returns the tick in the word of the standing timer.
fn standing_tick(word: u64) -> u64 {
    if word == u64::MAX { word } else { word & !UNANNOUNCED }
}

/// The wakers of tasks, by ticks of a clock.
pub(crate) struct Timers {
    alarm: Arc<Alarm>,
    wakers: Lock<ManuallyDrop<Deadlines<u64, Waker>>>,
    /// The earliest tick, or `u64::MAX` if there is no timer. Read without the lock.
    next: AtomicU64,
    /// One more timer, which is set without the lock: its tick or `u64::MAX`, and its waker.
    standing: (AtomicU64, OnceLock<Waker>),
}

/// Identifies a timer that was set.
pub(crate) type TimerId = DeadlineKey<u64>;

impl Timers {
    pub(crate) fn new(alarm: Arc<Alarm>) -> Self {
        let wakers = Lock::new(ManuallyDrop::default());
        Self {
            alarm,
            wakers,
            next: AtomicU64::new(u64::MAX),
            standing: (AtomicU64::new(u64::MAX), OnceLock::new()),
        }
    }

    /// Sets a timer, which wakes a task at a tick of the clock.
    pub(crate) fn set(&self, tick: u64, waker: Waker) -> TimerId {
        let mut wakers = self.wakers.lock();
        let timer = wakers.insert(tick, waker);
        self.note_next(&wakers);
        drop(wakers);
        self.alarm.ring_before(tick);
        timer
    }

    /// Sets the waker of the standing timer, once.
    pub(crate) fn set_standing_waker(&self, waker: Waker) {
        let _ = self.standing.1.set(waker);
    }

    /// Makes sure that the standing timer fires at a tick or before. Its waker sees what the caller has published with
    /// sequential consistency.
    #[inline(always)]
    pub(crate) fn fire_standing_by(&self, tick: u64) {
        // SeqCst: if this misses the reset in `fire`, the waker's fence comes after the caller's publication.
        if tick < self.standing.0.load(Ordering::SeqCst) {
            self.advance_standing(tick);
        }
    }

    #[cold]
    fn advance_standing(&self, tick: u64) {
        // Only leases in an index use this timer, and all their deadlines are far earlier.
        let tick = self.lower_standing(tick.min(UNANNOUNCED - 2));
        self.alarm.ring_before(tick);
        // Relaxed, both: after a failure, the timer has fired, or another thread has taken over.
        let _ = self.standing.0.compare_exchange(
            tick | UNANNOUNCED,
            tick,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    /// Makes the standing timer due by a tick, and returns its tick.
    fn lower_standing(&self, tick: u64) -> u64 {
        let lower = |word| standing_tick(word).min(tick) | UNANNOUNCED;
        // SeqCst: as the store in `note_next`. Relaxed on failure.
        let former = self.standing.0.update(Ordering::SeqCst, Ordering::Relaxed, lower);
        standing_tick(former).min(tick)
    }

    /// Removes a timer, if it has not fired yet.
    pub(crate) fn clear(&self, timer: TimerId) {
        let mut wakers = self.wakers.lock();
        let waker = wakers.remove(timer);
        self.note_next(&wakers);
        drop(wakers);
        // After the lock is released, as dropping a waker runs the user's code.
        drop(waker);
    }

    /// Stores the earliest tick. The caller has the lock.
    fn note_next(&self, wakers: &Deadlines<u64, Waker>) {
        let next = wakers.first().unwrap_or(u64::MAX);
        // SeqCst: pairs with the load in `next`. The caller checks the alarm after this store, and the sweeper sets
        // the alarm before that load, so one of them finds the other (invariant P13).
        self.next.store(next, Ordering::SeqCst);
    }

    /// Returns the tick of the earliest timer, or `u64::MAX` if there is none.
    pub(crate) fn next(&self) -> u64 {
        // SeqCst: pairs with the store in `note_next`. The sweeper has set its alarm before this load.
        let next = self.next.load(Ordering::SeqCst);
        // SeqCst: the same, for `lower_standing`.
        let standing = || standing_tick(self.standing.0.load(Ordering::SeqCst));
        self.standing.1.get().map_or(next, |_| next.min(standing()))
    }

    /// Wakes the tasks whose ticks have come, the earliest first. Beyond `at_most`, timers stay due.
    ///
    /// Returns whether any was due.
    pub(super) fn fire(&self, now: u64, at_most: usize) -> bool {
        if self.next() > now {
            return false;
        }
        // Relaxed: only the sweeper raises it, and `next` has read it.
        let is_due = || standing_tick(self.standing.0.load(Ordering::Relaxed)) <= now;
        let standing = self.standing.1.get().filter(|_| is_due());
        if standing.is_some() {
            // Relaxed: the fence follows.
            self.standing.0.store(u64::MAX, Ordering::Relaxed);
            // SeqCst: pairs with the load in `fire_standing_by`.
            fence(Ordering::SeqCst);
        }
        let mut wakers = self.wakers.lock();
        let mut due = iter::from_fn(|| wakers.pop_due(now)).take(at_most);
        // A single timer, such as that of the renewals, needs no allocation.
        let first = due.next();
        let others: Vec<_> = due.collect();
        self.note_next(&wakers);
        drop(wakers);
        drop(first.map(WakeOnDrop::new));
        wake_tasks(others);
        // Last, so that a queue has withdrawn the waiters that have timed out before a scan hands their key over.
        drop(standing.cloned().map(WakeOnDrop::new));
        // At the end of the clock, a missing timer looks due.
        now < u64::MAX
    }
}

impl Drop for Timers {
    /// Drops the tree here, so that programs do not compile its destructor again. An empty one owns no memory.
    #[inline(never)]
    fn drop(&mut self) {
        drop(mem::take(&mut **self.wakers.get_mut()));
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_is_paused_before_it_rings_the_alarm_delays_no_other() {
        let alarm = Arc::new(Alarm::new(0));
        let timers = Timers::new(alarm.clone());
        timers.set_standing_waker(Waker::noop().clone());
        alarm.sleep_until(u64::MAX);
        timers.lower_standing(10);
        assert!(alarm.is_set());
        timers.fire_standing_by(20);
        assert!(!alarm.is_set());
        assert_eq!(timers.next(), 10);
    }
}
