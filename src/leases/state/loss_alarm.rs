//! Wakers that learn of the loss of an [unshared](super::unshared) lease, without watching it.
//!
//! A watcher costs each lease several allocations. An alarm is registered once, and a lease stores only its number. The
//! alarm rings when a call or a timer finds that lease lost, but it sets no timer itself.
#![cfg_attr(not(feature = "jobs"), allow(dead_code, reason = "the runner uses the rest"))]

use core::task::Waker;

use slab::Slab;

use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;

/// The alarms of one queue. Their wakers are the crate's own, so they may be cloned and dropped under the lock.
pub(crate) struct LossAlarms(Lock<Slab<Waker>>);

impl LossAlarms {
    #[inline]
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(Lock::new(Slab::new())))
    }

    #[inline]
    pub(crate) fn register(self: &Arc<Self>, waker: Waker) -> LossAlarm {
        let number = self.0.lock().insert(waker);
        LossAlarm { alarms: self.clone(), number }
    }

    /// Rings the alarm of a lease once, if it has one. Numbers are reused, so an alarm can ring for nothing.
    #[cold]
    pub(super) fn ring(&self, number: &AlarmNumber) {
        // Relaxed: as in `AlarmNumber::set`.
        let number = number.0.swap(u64::MAX, Ordering::Relaxed);
        let waker = self.0.lock().get(number as usize).cloned();
        wake_all(waker);
    }
}

/// Keeps a waker registered until it is dropped.
pub(crate) struct LossAlarm {
    alarms: Arc<LossAlarms>,
    number: usize,
}

impl Drop for LossAlarm {
    #[inline]
    fn drop(&mut self) {
        self.alarms.0.lock().remove(self.number);
    }
}

/// The alarm of one lease.
pub(crate) struct AlarmNumber(AtomicU64);

impl AlarmNumber {
    #[inline]
    pub(super) fn none() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }

    #[inline]
    pub(super) fn set(&self, alarm: &LossAlarm) {
        // Relaxed: if a concurrent loss misses the number, `Tenure::watch_for_alarm` rings the alarm.
        self.0.store(alarm.number as u64, Ordering::Relaxed);
    }
}
