//! The watchers of a lease: futures that wait for its end, and readers of ends.
//!
//! Most leases need no timer: the worker's next call finds the end, or the next request for the key does. But the sweeper
//! must check a watched lease when its term has passed, as the worker may hang.
//!
//! A lease in the index only marks its state, and asks for a scan by then. A scan that finds it renewed asks again. So it
//! gets a timer only once it has expired or is revoked. Any other lease sets one at once.
//!
//! A deadline can move back. So each new watcher asks for a check by the deadline that it finds. When the work
//! [shortens](super::deadline) its lease, it asks again for those that watch by then.
//!
//! The first two futures keep their wakers in cells that take no lock, so no thread waits for their tasks. Further wakers,
//! and the timers, are under the lock of the extras.
//!
//! | race | decided by |
//! |---|---|
//! | a mark against a scan | The lease is marked and then reads when the next scan is due. A scan resets that tick and then reads the marks. All four steps are sequentially consistent |
//! | a mark against leaving the index | A thread that reclaims a lease first sets [`Interest::Timers`] in the same word. It finds the mark, or the marker finds the bit |

use core::task::{Poll, Waker};

use super::storage::{Extras, Locked, weak_callback};
use super::word::{Interest, State};
use crate::key::Key;
use crate::leases::common::error::Cause;
use crate::leases::index::lease::IndexedLease;
use crate::leases::state::holder::Tenure;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::Ordering;
use crate::sync::wake::wake_all;

/// The waker index of the first cell. That of the second follows it, and neither is an index of the locked wakers.
const CELLS: usize = usize::MAX / 2;

fn cell_of(waker_index: usize) -> Option<usize> {
    waker_index.checked_sub(CELLS).filter(|number| *number < 2)
}

impl<K: Key> Tenure<K> {
    /// Returns the lease, if it is held in the index, and uses the scans instead of timers.
    #[inline]
    pub(super) fn if_left_to_scans(&self, state: State) -> Option<&IndexedLease> {
        if state.relies_on_scans() { self.indexed_in(state) } else { None }
    }

    /// Marks the lease, so that its end is found in time and sent to the readers of ends, also if the worker hangs. If
    /// it is granted only later, its request finds the mark.
    pub(crate) fn report_end(&self) {
        let state = self.state.add_interest(Interest::Report);
        self.schedule_end_check(state);
    }

    /// Makes the sweeper check the lease when its term has passed, or before. Ends it if it has expired already.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn schedule_end_check(&self, state: State) {
        // A valid indexed lease only asks for a scan by the end of its term, which is a margin before its deadline.
        if let Some(indexed) = self.if_left_to_scans(state) {
            let until = indexed.deadline.load();
            let margin = self.holder.terms.margin;
            if until.renewable_for(self.holder.time().now()) > margin {
                let index = self.holder.leases.index();
                return index.scan_by(indexed.cell, until.time() - margin, || {
                    self.holder.terms.granted_ticks
                });
            }
        }
        // Any other lease needs a timer. A request gets one when it is granted.
        if self.granted_in(state).is_some() {
            self.set_end_timer();
        }
    }

    /// Sets a timer for the end of the term, or ends the lease if that has passed.
    #[inline(never)]
    fn set_end_timer(&self) {
        // `left` reads the clock itself. The earlier of the readings around it makes the timer early rather than late,
        // whether the thread is paused or the clock steps back in between.
        let before = self.holder.time().now();
        if let Ok(left) = self.left() {
            let after = self.holder.time().now();
            self.schedule_check(before.min(after).saturating_add(left));
        }
    }

    /// Sets a timer by which the sweeper checks the lease at a tick, or before.
    pub(super) fn schedule_check(&self, tick: u64) {
        let on_timer = || weak_callback(self, Self::run_check);
        self.set_timer(&mut |locked| locked.check.set(&self.holder.leases.time, tick, on_timer));
    }

    /// Calls `set` under the lock, and makes the end of the lease cancel the timers. Does nothing if it has ended.
    pub(super) fn set_timer(&self, set: &mut dyn FnMut(&mut Locked)) {
        let mut locked = self.extras().lock();
        if self.state.add_interest(Interest::Locked).cause().is_none() {
            set(&mut locked);
        }
    }

    /// Calls `remove` under the lock, and undoes [`Interest::Locked`] if nothing is left there.
    pub(super) fn remove_locked<R>(&self, remove: impl FnOnce(&mut Locked) -> R) -> R {
        let mut locked = self.extras().lock();
        let removed = remove(&mut locked);
        // Relaxed: the lock orders the stores, and a stale `true` only causes a needless check.
        self.extras().has_more_wakers.store(!locked.wakers.is_empty(), Ordering::Relaxed);
        if locked.wakers.is_empty() && !locked.check.is_set() && !locked.renewal.is_set() {
            self.state.clear_locked();
        }
        removed
    }

    /// Returns whether a future waits for the end of the lease, or that is reported.
    pub(super) fn is_watched(&self, state: State) -> bool {
        // Relaxed: `Interest::Locked` publishes it.
        let has_more = || self.extras().has_more_wakers.load(Ordering::Relaxed);
        state.reports_end() || state.has_any_cell() || state.has_locked() && has_more()
    }

    /// Checks the lease when the timer fires, on the sweeper's thread. If it has expired, this ends it and wakes the
    /// futures.
    fn run_check(self) {
        self.remove_locked(|locked| locked.check.clear());
        // If the end still matters, end the lease or schedule the next check.
        let state = self.state();
        // A background renewal that fails leaves the end to this check, even if nothing watches.
        let is_kept = || state.is_idle() && self.plan().limit() > self.holder.time().now();
        if self.is_watched(state) || is_kept() {
            self.schedule_end_check(state);
        }
    }

    /// Registers a future, which is woken when the lease is revoked and when it ends. Returns the state after that.
    pub(crate) fn watch(&self, waker_index: &mut Option<usize>, waker: &Waker) -> State {
        let extras = self.extras();
        // The future is polled again with the same waker.
        let is_registered = waker_index.is_some_and(|index| match cell_of(index) {
            // SAFETY: the future has claimed the cell.
            Some(number) => unsafe { extras.cells[number].has(waker) },
            None => extras.lock().wakers.has(Some(index), waker),
        });
        if is_registered {
            return self.state();
        }

        let state = self.keep_in_cell(extras, waker_index, waker);
        let state = state.unwrap_or_else(|| self.keep_locked(waker_index, waker));

        // Make sure that an expiry is noticed, even if the worker hangs. A timer that is set already proves nothing: the
        // deadline may have moved back while nothing watched.
        if state.cause().is_none() {
            self.schedule_end_check(state);
        }
        self.state()
    }

    /// Stores a waker in a cell, and returns the state in which it was published. `None`: the future has no cell.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn keep_in_cell(
        &self,
        extras: &Extras,
        waker_index: &mut Option<usize>,
        waker: &Waker,
    ) -> Option<State> {
        // Relaxed, both: they only decide the order of the wake-ups.
        if waker_index.is_none() && !extras.has_more_wakers.load(Ordering::Relaxed) {
            let number = self.state.claim_cell()?;
            extras.is_reversed.store(number == 0, Ordering::Relaxed);
            *waker_index = Some(CELLS + number);
        }
        let number = cell_of((*waker_index)?)?;
        // SAFETY: the future has claimed the cell.
        if unsafe { extras.cells[number].put(waker) } {
            return Some(self.state.publish_cell(number));
        }
        // Another thread is paused while it takes the former waker.
        self.unwatch(waker_index);
        None
    }

    /// Stores a waker under the lock, and returns the state in which it was published.
    #[cold]
    fn keep_locked(&self, waker_index: &mut Option<usize>, waker: &Waker) -> State {
        // Wakers are cloned and dropped without the lock.
        let waker = waker.clone();
        let mut locked = self.extras().lock();
        let replaced = locked.wakers.keep(waker_index, waker);
        // Relaxed: `Interest::Locked` publishes it.
        self.extras().has_more_wakers.store(true, Ordering::Relaxed);
        let state = self.state.add_interest(Interest::Locked);
        drop(locked);
        drop(replaced);
        state
    }

    /// Removes a future that was registered.
    #[inline]
    pub(crate) fn unwatch(&self, waker_index: &mut Option<usize>) {
        let Some(index) = waker_index.take() else { return };
        let _waker = match cell_of(index) {
            Some(number) => {
                let waker = self.extras().cells[number].take();
                self.state.free_cell(number);
                waker
            }
            None => self.remove_locked(|locked| locked.wakers.leave(&mut Some(index))),
        };
    }

    /// Returns the cause of the end, or registers a future for it.
    pub(crate) fn poll_end(&self, waker_index: &mut Option<usize>, waker: &Waker) -> Poll<Cause> {
        let cause = self.cause().or_else(|| self.watch(waker_index, waker).cause());
        if cause.is_some() {
            self.unwatch(waker_index);
        }
        cause.map_or(Poll::Pending, Poll::Ready)
    }

    /// Returns whether the next request can be granted, or registers a future for that. After a release or the end of
    /// the holder, this waits until the table has the release.
    pub(crate) fn poll_key_free(&self, waker_index: &mut Option<usize>, waker: &Waker) -> Poll<()> {
        let state = self.watch(waker_index, waker);
        match state.cause() {
            // The backend has nothing left of the lease.
            _ if state.is_settled() => {}
            // It has not ended.
            None => return Poll::Pending,
            // The thread that has ended it is still releasing the key, and settles it then.
            Some(Cause::Released | Cause::HolderEnded) if !state.is_unlisted() => {
                return Poll::Pending;
            }
            // It was lost, or is in no table. No release is to be waited for.
            Some(_) => {}
        }
        self.unwatch(waker_index);
        Poll::Ready(())
    }

    /// Wakes the futures that wait for the end or for an event. They check the state again.
    #[cold]
    pub(crate) fn wake_watchers(&self) {
        let state = self.state();
        // Take all wakers before any runs, as it may register again.
        let mut first = None;
        let mut second = None;
        let mut locked = Vec::new();
        if state.has_any_cell() {
            let extras = self.extras();
            // Relaxed: as in `keep_in_cell`.
            let older = usize::from(extras.is_reversed.load(Ordering::Relaxed));
            first = extras.cells[older].take();
            second = extras.cells[1 - older].take();
        }
        if state.has_locked() {
            locked = self.extras().lock().wakers.take();
        }
        let relay = self.relay_in(state).map(|relay| Waker::from(Arc::clone(&relay)));
        // None of these calls unwinds, so a waker that panics keeps no other waiting.
        wake_all(first);
        wake_all(second);
        wake_all(locked);
        wake_all(relay);
    }

    /// Cancels the timers of a lease that has ended, and wakes its futures.
    #[cold]
    pub(super) fn clean_up(&self) {
        if self.state().has_locked() {
            let mut locked = self.extras().lock();
            locked.check.clear();
            locked.renewal.clear();
        }
        self.wake_watchers();
    }

    /// Serves the watchers of a lease that a scan visits: asks for another scan, unless the lease is ending.
    #[inline]
    pub(crate) fn watch_in_scan(&self, now: u64) {
        let state = self.state();
        if !state.is_reported() {
            return;
        }
        let Some(lease) = self.if_left_to_scans(state) else { return self.use_timers() };
        let until = lease.deadline.load();
        let terms = &self.holder.terms;
        if until.renewable_for(now) > terms.margin {
            let index = self.holder.leases.index();
            index.scan_again_by(lease.cell, now, until.time() - terms.margin, terms.granted_ticks);
        } else {
            self.use_timers();
        }
    }

    /// Makes an indexed lease that is ending independent of the scans, which will not find it once it is reclaimed.
    #[inline]
    pub(crate) fn use_timers(&self) {
        let state = self.state.add_interest(Interest::Timers);
        if state.is_reported() {
            self.check_at_end_of_term(state);
        }
    }

    /// Sets the timer for the end of an indexed lease's term, if anything waits for that.
    #[cold]
    fn check_at_end_of_term(&self, state: State) {
        let Some(lease) = self.indexed_in(state).filter(|_| state.is_held()) else { return };
        if self.is_watched(state) {
            let deadline = lease.deadline.load().time();
            self.schedule_check(deadline.saturating_sub(self.holder.terms.margin));
        }
    }
}
