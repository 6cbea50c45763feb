//! Timers, which wake tasks at a tick of the table's clock. The sweep does so.

use core::task::Waker;
use std::collections::BTreeMap;

use crate::sync::Lock;
use crate::sync::alarm::Alarm;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::AtomicU64 as Count;
use crate::sync::wake::WakeOnDrop;

/// The wakers of tasks, by ticks of the table's clock.
pub(crate) struct Timers {
    alarm: Arc<Alarm>,
    wakers: Lock<BTreeMap<TimerId, Waker>>,
    /// The number of the next timer.
    numbers: Count,
    /// The earliest tick, or `u64::MAX` if there is no timer. Read without the lock.
    next: AtomicU64,
}

/// Names a timer that was set. The number distinguishes timers of one tick.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerId {
    tick: u64,
    number: u64,
}

impl Timers {
    pub(crate) fn new(alarm: Arc<Alarm>) -> Self {
        let wakers = Lock::new(BTreeMap::new());
        Self { alarm, wakers, numbers: Count::new(0), next: AtomicU64::new(u64::MAX) }
    }

    /// Sets a timer, which wakes a task at a tick of the clock.
    pub(crate) fn set(&self, tick: u64, waker: Waker) -> TimerId {
        // Relaxed: it matters only that no two timers have the same number.
        let timer = TimerId { tick, number: self.numbers.fetch_add(1, Ordering::Relaxed) };
        let mut wakers = self.wakers.lock();
        wakers.insert(timer, waker);
        self.note_next(&wakers);
        drop(wakers);
        self.alarm.ring_before(tick);
        timer
    }

    /// Removes a timer, if it has not fired yet.
    pub(crate) fn clear(&self, timer: TimerId) {
        let mut wakers = self.wakers.lock();
        let waker = wakers.remove(&timer);
        self.note_next(&wakers);
        drop(wakers);
        // After the lock is released, as dropping a waker runs the user's code.
        drop(waker);
    }

    /// Stores the earliest tick. The caller has the lock.
    fn note_next(&self, wakers: &BTreeMap<TimerId, Waker>) {
        let next = wakers.first_key_value().map_or(u64::MAX, |(timer, _)| timer.tick);
        // SeqCst: pairs with the load in `next`. The caller looks at the alarm after this store, and the sweeper sets
        // the alarm before that load, so one of them finds the other (invariant P13).
        self.next.store(next, Ordering::SeqCst);
    }

    /// Returns the tick of the earliest timer, or `u64::MAX` if there is none.
    pub(crate) fn next(&self) -> u64 {
        // SeqCst: pairs with the store in `note_next`. The sweeper has set its alarm before this load.
        self.next.load(Ordering::SeqCst)
    }

    /// Wakes the tasks whose ticks have come.
    pub(crate) fn fire(&self, now: u64) {
        if self.next() > now {
            return;
        }
        let mut wakers = self.wakers.lock();
        let later = wakers.split_off(&TimerId { tick: now.saturating_add(1), number: 0 });
        let due = core::mem::replace(&mut *wakers, later);
        self.note_next(&wakers);
        drop(wakers);
        due.into_values().map(WakeOnDrop::new).for_each(drop);
    }
}
