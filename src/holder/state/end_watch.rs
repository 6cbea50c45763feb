//! How the end of a lease is found and reported in time, also if its worker hangs.
//!
//! Nothing looks at most leases: an end is found by the worker's next call, or by the next request for the resource. If
//! a future waits for the end, or if the ends of leases are read, the table's sweeper checks the lease when its term is
//! over. It wakes the futures on its own thread.
//!
//! If a table is swept by hand, [`LeaseTable::sweep`] does so, and tests can move the clock.
//!
//! [`LeaseTable::sweep`]: crate::table::LeaseTable::sweep

use core::task::{Poll, Waker};
use std::task::Wake;

use super::tenure::{Extras, Tenure, WeakTenure};
use super::tenure_state::{
    HAS_CLEANUP, RENEWED_IN_BACKGROUND, REPORTS_END, SETTLED, UNLISTED, cause_in,
};
use crate::holder::error::Cause;
use crate::store::key::Key;
use crate::sync::atomic::Ordering;
use crate::sync::std_arc::Arc;

impl<K: Key> Tenure<K> {
    /// Reports a lease that was just granted, for whose end something waits already.
    #[cold]
    pub(crate) fn report_grant(&self) {
        self.record_grant();
        self.report_end();
    }

    /// Marks the lease, so that its end is found in time and sent to the readers of ends, also if the worker hangs.
    #[cold]
    pub(crate) fn report_end(&self) {
        // Release: a thread that ends the lease after this finds the reader for which it is marked. If the lease is
        // granted after this, `hold` finds the mark.
        self.state.fetch_or(REPORTS_END, Ordering::Release);
        self.schedule_end_check();
    }

    /// Sets a timer by which the sweeper checks the lease when its term is over, or before.
    fn schedule_end_check(&self) {
        if self.granted().is_some() {
            if let Ok(left) = self.left() {
                self.schedule_check(self.holder.table().base().now().saturating_add(left));
            }
        }
    }

    /// Sets a timer by which the sweeper checks the lease at a tick, or before.
    pub(crate) fn schedule_check(&self, tick: u64) {
        let Some(reserved) = self.extras().lock().check.reserve(tick) else { return };
        let table = self.holder.table();
        let timer = table.base().wake_at(tick, waker(self, Self::run_check));
        let mut extras = self.extras().lock();
        // It is not needed if the lease has ended.
        let unneeded =
            if self.mark_cleanup() { extras.check.keep(reserved, timer) } else { Some(timer) };
        drop(extras);
        if let Some(timer) = unneeded {
            table.base().forget(timer);
        }
    }

    /// Checks the lease when the timer fires, on the sweeper's thread. If it is over, this ends it and wakes the
    /// futures.
    fn run_check(&self) {
        let mut extras = self.extras().lock();
        extras.check.clear();
        let is_watched = !extras.wakers.is_empty();
        self.unmark_if_clean(&extras);
        drop(extras);
        if is_watched || self.state() & (RENEWED_IN_BACKGROUND | REPORTS_END) != 0 {
            self.schedule_end_check();
        }
    }

    // ---- the mark for what the end cleans up: the caller has the lock of the extras ------------

    /// Marks that the end has something to clean up. Returns `false` if the lease is over.
    pub(crate) fn mark_cleanup(&self) -> bool {
        // Relaxed: all changes of the state have one order, so a thread that ends the lease after this finds the mark.
        // The lock has what it cleans up.
        cause_in(self.state.fetch_or(HAS_CLEANUP, Ordering::Relaxed)).is_none()
    }

    /// Removes the mark if there is nothing to clean up.
    pub(crate) fn unmark_if_clean(&self, extras: &Extras) {
        if extras.wakers.is_empty() && !extras.check.is_set() && !extras.renewal.is_set() {
            // Relaxed: as in `mark_cleanup`.
            self.state.fetch_and(!HAS_CLEANUP, Ordering::Relaxed);
        }
    }

    // ---- waiting for the end -------------------------------------------------------------------

    /// Registers a future, which is woken when the lease is revoked and when it ends. Returns the state after that.
    pub(crate) fn watch(&self, waker_index: &mut Option<usize>, waker: &Waker) -> u64 {
        if self.extras().lock().wakers.has(*waker_index, waker) {
            return self.state();
        }
        let waker = waker.clone();
        let mut extras = self.extras().lock();
        let replaced = extras.wakers.keep(waker_index, waker);
        let is_open = self.mark_cleanup();
        let is_looked_at = extras.check.is_set();
        drop(extras);
        drop(replaced);
        if is_open && !is_looked_at {
            self.schedule_end_check();
        }
        self.state()
    }

    /// Removes a future that was registered.
    #[inline]
    pub(crate) fn unwatch(&self, waker_index: &mut Option<usize>) {
        if waker_index.is_some() {
            let mut extras = self.extras().lock();
            let waker = extras.wakers.leave(waker_index);
            self.unmark_if_clean(&extras);
            drop(extras);
            drop(waker);
        }
    }

    /// Returns the cause of the end, or registers a future for it.
    pub(crate) fn poll_end(&self, waker_index: &mut Option<usize>, waker: &Waker) -> Poll<Cause> {
        let cause = cause_in(self.state()).or_else(|| cause_in(self.watch(waker_index, waker)));
        if cause.is_some() {
            self.unwatch(waker_index);
        }
        cause.map_or(Poll::Pending, Poll::Ready)
    }

    /// Returns whether the next request can be granted, or registers a future for that. After a release or the end of
    /// the holder, this waits until the table has the release.
    pub(crate) fn poll_over(&self, waker_index: &mut Option<usize>, waker: &Waker) -> Poll<()> {
        let state = self.watch(waker_index, waker);
        match cause_in(state) {
            _ if state & SETTLED != 0 => {}
            None => return Poll::Pending,
            Some(Cause::Released | Cause::HolderEnded) if state & UNLISTED == 0 => {
                return Poll::Pending;
            }
            Some(_) => {}
        }
        self.unwatch(waker_index);
        Poll::Ready(())
    }
}

/// Calls a method of a tenure when it is woken, unless the tenure was dropped.
struct Task<K: Key> {
    tenure: WeakTenure<K>,
    act: fn(&Tenure<K>),
}

/// Returns a waker that calls a method of a tenure.
pub(crate) fn waker<K: Key>(tenure: &Tenure<K>, act: fn(&Tenure<K>)) -> Waker {
    Waker::from(Arc::new(Task { tenure: tenure.downgrade(), act }))
}

impl<K: Key> Wake for Task<K> {
    fn wake(self: Arc<Self>) {
        if let Some(tenure) = self.tenure.upgrade() {
            (self.act)(&tenure);
        }
    }
}
