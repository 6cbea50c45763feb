//! An unshared lease that has a [`LossAlarm`] instead of a watcher.
#![cfg_attr(not(feature = "jobs"), allow(dead_code, reason = "the runner sets the alarms"))]

use core::task::Waker;

use crate::key::Key;
use crate::leases::common::error::Cause;
use crate::leases::state::holder::Tenure;
use crate::leases::state::loss_alarm::LossAlarm;
use crate::threads::destructors;

impl<K: Key> Tenure<K> {
    /// Makes the loss of an unshared lease ring `alarm`, and returns a tick at most one margin before its term ends.
    ///
    /// If the lease is still in use then, the caller must call [`watch_for_alarm`](Self::watch_for_alarm).
    pub(crate) fn set_alarm(&self, alarm: &LossAlarm) -> u64 {
        let unshared = self.holder.leases.unshared.as_ref().expect("only these have alarms");
        self.lease().alarm().set(alarm);
        let margin = self.holder.terms.margin;
        let end = unshared.deadline(self.lease()).saturating_sub(margin);
        // Round, so that the timers of many leases share a sweep. Downwards, so that no loss is found later for it.
        end - end % margin.max(1)
    }

    /// Makes the sweeper check the lease at the end of each term. While the lease is valid, and at its release, that
    /// wakes no task.
    pub(crate) fn watch_for_alarm(self) {
        if let Some(cause) = self.watch(&mut None, Waker::noop()).cause() {
            self.ring_alarm(cause);
        }
        // The lease may have been dropped meanwhile, and its key's `Drop` must not run on the sweeper.
        if let Some(last) = self.drop_unless_last() {
            destructors::delegate(Box::new(move || drop(last)));
        }
    }

    /// Rings the alarm of a lease that has ended, unless it was released.
    #[inline]
    pub(super) fn ring_alarm(&self, cause: Cause) {
        match &self.holder.leases.unshared {
            Some(unshared) if cause != Cause::Released => {
                unshared.alarms.ring(self.lease().alarm());
            }
            _ => {}
        }
    }
}
