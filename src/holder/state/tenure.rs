//! The methods of [`Tenure`]: one request and its lease, from the first poll to the end.
//!
//! A tenure begins before its request is sent, and is over when the request has failed or its lease was dropped.
//!
//! A lease ends in this order:
//!
//! 1. its state has the cause;
//! 2. the futures that wait for its end are woken;
//! 3. the end is sent to the readers of ends;
//! 4. the table gets the release, and grants the next request.
//!
//! No lock is held while the table is used, or while code of the user's runs: wakers, and what keys do.

use core::fmt;
use core::time::Duration;

use super::lease_cell::LeaseCell;
use super::tenure_state::{
    ASKING, AWAITED_BY_READERS, GRANTED, HAS_CLEANUP, HELD, PHASE, RENEWED_IN_BACKGROUND,
    REPORTS_END, REVOKED, cause_in, ended,
};
use super::{Extras, HolderState, Tenure, UNLISTED};
use crate::error::RenewError;
use crate::holder::backend::QueuePlace;
use crate::holder::error::{AcquireError, Cause};
use crate::holder::report::ends::End;
use crate::id::HolderId;
use crate::store::handle::Handle;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::AtomicU64 as Count;
use crate::sync::std_once::OnceLock;
use crate::sync::wakers::wake_all;

impl<K: Key> Tenure<K> {
    /// Adds a request to its holder's list. Returns it with the id that it has in the table.
    pub(crate) fn begin(
        holder: Arc<HolderState<K>>,
        key: K,
    ) -> Result<(Arc<Self>, HolderId), AcquireError> {
        let tenure = Arc::new(Self {
            holder,
            key,
            roster_index: Count::new(0),
            began: Count::new(0),
            lease: LeaseCell::new(),
            state: AtomicU64::new(ASKING),
            extras: OnceLock::new(),
        });
        let holder = &tenure.holder;
        let mut roster = holder.roster.lock();
        let Some(index) = roster.add(tenure.clone()) else {
            drop(roster);
            return Err(AcquireError::HolderEnded);
        };
        // Relaxed: a thread that finds the tenure in the list finds its index, by the lock.
        tenure.roster_index.store(index as u64, Ordering::Relaxed);
        let (id, is_new) = roster.id(index);
        if is_new {
            holder.leases.ids.lock().insert(id, (Arc::downgrade(holder), index));
        }
        if holder.leases.readers.is_any() {
            // Relaxed: other threads find the request when the list is unlocked.
            tenure.state.fetch_or(REPORTS_END, Ordering::Relaxed);
        }
        drop(roster);
        Ok((tenure, id))
    }

    /// Makes a tenure on the heap. `Arc::new` makes it on the stack, and the processor waits until it can be moved.
    #[inline(always)]
    fn in_place(make: impl FnOnce() -> Self) -> Arc<Self> {
        let new = Arc::<Self>::new_uninit();
        // SAFETY: nothing else refers to it yet, and it is written before it counts as initialised.
        unsafe {
            Arc::as_ptr(&new).cast::<Self>().cast_mut().write(make());
            new.assume_init()
        }
    }

    /// Returns the tenure of a lease that [nothing else can want](crate::holder::backend::unshared), and so needed no request. Its
    /// holder does not list it: the caller [ends](Self::end_for_holder) it with the holder.
    #[inline]
    pub(crate) fn unshared(holder: Arc<HolderState<K>>, key: K, lease: Handle<K>) -> Arc<Self> {
        Self::in_place(|| Self {
            holder,
            key,
            roster_index: Count::new(UNLISTED),
            began: Count::new(0),
            lease: LeaseCell::with(lease),
            state: AtomicU64::new(HELD | GRANTED),
            extras: OnceLock::new(),
        })
    }

    /// Returns the extras, and makes them if there are none.
    pub(crate) fn extras(&self) -> &Lock<Extras> {
        self.extras.get_or_init(|| Box::new(Lock::new(Extras::default())))
    }

    /// Returns the index in the holder's list.
    fn roster_index(&self) -> usize {
        // Relaxed: as in `begin`.
        self.roster_index.load(Ordering::Relaxed) as usize
    }

    /// Returns the lease in the table. `None`: it was not granted yet.
    #[inline]
    pub(crate) fn granted(&self) -> Option<&Handle<K>> {
        self.granted_in(self.state())
    }

    /// Returns the lease in the table, if it was granted by a state that this tenure has had.
    #[inline]
    fn granted_in(&self, state: u64) -> Option<&Handle<K>> {
        // SAFETY: it was written before the state that says so.
        (state & GRANTED != 0).then(|| unsafe { self.lease.get() })
    }

    /// Returns the lease in the table. The caller knows that it was granted.
    #[inline]
    pub(crate) fn lease(&self) -> &Handle<K> {
        self.granted().expect("a lease is made of a grant")
    }

    /// Returns the tick at which the lease was granted. `None`: it was not granted, or is over.
    pub(crate) fn began(&self) -> Option<u64> {
        // Relaxed: a figure, on which nothing rests.
        if let Some(began) = self.began.load(Ordering::Relaxed).checked_sub(1) {
            return Some(began);
        }
        let table = &self.holder.table;
        table.began(self.granted()?, table.base().rate().ticks_floor(self.holder.terms.granted))
    }

    /// Stores when the lease was granted, before the first deadline, from which that follows, is moved.
    pub(crate) fn keep_began(&self) {
        // Relaxed, both: as in `began`.
        if self.began.load(Ordering::Relaxed) == 0 {
            let began = self.began().map_or(0, |began| began + 1);
            self.began.store(began, Ordering::Relaxed);
        }
    }

    /// Moves the deadline in the table.
    pub(crate) fn renew_in_table(&self, granted_for: Duration) -> Result<(), RenewError> {
        self.keep_began();
        self.holder.table.renew(self.lease(), granted_for, self.holder.terms.margin)?;
        if self.state() & REPORTS_END != 0 {
            self.record_renewal();
        }
        Ok(())
    }

    /// Returns the lease, if it is held, is not being revoked, and only its work renews it.
    #[inline]
    pub(crate) fn plainly_held(&self) -> Option<&Handle<K>> {
        let state = self.state();
        self.granted_in(state).filter(|_| state & (PHASE | RENEWED_IN_BACKGROUND | REVOKED) == HELD)
    }

    /// Returns the lease, if it is held.
    #[inline]
    pub(crate) fn held(&self) -> Option<&Handle<K>> {
        let state = self.state();
        self.granted_in(state).filter(|_| state & PHASE == HELD)
    }

    /// Returns the phase and the marks.
    #[inline]
    pub(crate) fn state(&self) -> u64 {
        // Acquire: pairs with `end`. A thread that finds the cause finds what was done before the end.
        self.state.load(Ordering::Acquire)
    }

    /// Returns why the request or its lease is over, if it is known to be.
    pub(crate) fn cause(&self) -> Option<Cause> {
        cause_in(self.state())
    }

    /// Returns whether the request was neither granted nor ended.
    pub(crate) fn is_asking(&self) -> bool {
        self.state() & PHASE == ASKING
    }

    /// Stores where the request queues. `false`: it was ended or the leases were closed meanwhile, and the caller must
    /// leave the queue.
    pub(crate) fn queue(&self, place: QueuePlace) -> bool {
        let mut extras = self.extras().lock();
        // The thread that ends the request changes the state first, and then looks under the lock where it queues.
        // Relaxed: as in `LeasesState::close`.
        let waits = self.is_asking() && !self.holder.leases.is_closed.load(Ordering::Relaxed);
        if waits {
            extras.queued_at = Some(place);
        }
        drop(extras);
        if self.state() & REPORTS_END != 0 {
            self.record_wait();
        }
        waits
    }

    /// Stores the lease that the request was granted. If the request was ended meanwhile, this releases the lease and
    /// returns the cause.
    pub(crate) fn hold(&self, lease: Handle<K>) -> Result<(), Cause> {
        // SAFETY: only the request's own future comes here, once, and others read it when the state says so.
        let lease = unsafe { self.lease.set(lease) };
        let held = |state| (state & PHASE == ASKING).then_some(state & !PHASE | HELD | GRANTED);
        // AcqRel, Acquire: a thread that finds it held finds the lease; and as in `state`.
        let done = self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, held);
        done.map(drop).map_err(|state| {
            self.holder.table.release(lease);
            cause_in(state).expect("only its own future has it held")
        })
    }

    /// Ends the request or the lease for its holder. The caller releases it in the table. `Err`: it was over before,
    /// and that cause stays.
    pub(crate) fn end(&self, cause: Cause) -> Result<(), Cause> {
        self.end_from(cause, |_| true)
    }

    /// Ends the request, unless it was granted.
    pub(crate) fn end_if_asking(&self, cause: Cause) -> Result<(), Cause> {
        self.end_from(cause, |state| state & PHASE == ASKING)
    }

    /// Ends the request or the lease because its holder is ended, and releases it in the table.
    pub(crate) fn end_for_holder(&self) {
        /// Releases the lease also if the code of a key panics, of which readers of ends are sent a clone.
        struct Release<'a, K: Key>(&'a Tenure<K>);
        impl<K: Key> Drop for Release<'_, K> {
            fn drop(&mut self) {
                if let Some(lease) = self.0.granted() {
                    self.0.holder.table.release(lease);
                }
            }
        }
        let release = Release(self);
        if self.end(Cause::HolderEnded).is_err() {
            // It was over before, and is released by the thread that ended it.
            core::mem::forget(release);
        }
    }

    /// Ends the request or the lease if `may` allows that for its state: the steps 1 to 3 of the head of this file.
    fn end_from(&self, cause: Cause, may: impl Fn(u64) -> bool) -> Result<(), Cause> {
        let readers = &self.holder.leases.readers;
        let mut sending = None;
        // 1. Store the cause, unless there is one.
        let end = |state| {
            if state & REPORTS_END != 0 && sending.is_none() {
                // Counted before the end, so that closing waits for it.
                sending = Some(readers.add_pending());
            }
            (cause_in(state).is_none() && may(state)).then(|| ended(state, cause).0)
        };
        // AcqRel, Acquire: as in `state`.
        let done = self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, end);
        if let Ok(state) = done {
            // Dropped after the end was sent, also if the code of a key panics.
            let _last = (state & AWAITED_BY_READERS != 0).then(|| readers.take_pending());
            // 2. Wake the futures that wait for the end.
            if state & HAS_CLEANUP != 0 || state & PHASE == ASKING {
                self.clean_up();
            }
            #[cfg(feature = "tracing")]
            if state & PHASE == HELD {
                self.trace_loss(ended(state, cause).1);
            }
            // 3. Report the end.
            if let Some(sending) = &sending {
                self.record_end();
                if state & PHASE == HELD {
                    let (key, holder) = (self.key.clone(), self.holder.name.clone());
                    let (token, cause) = (self.lease().token(), ended(state, cause).1);
                    sending.send(&End { key, holder, token, cause });
                }
            }
        }
        done.map(drop).map_err(|state| cause_in(state).unwrap_or(cause))
    }

    /// Takes a request that waits out of its queue, so that nothing is left of it in the table. Returns whether it was
    /// taken out, now or by an earlier call. If its future is polled again, it asks again.
    pub(crate) fn leave_queue(&self) -> bool {
        if !self.is_asking() {
            return false;
        }
        let mut extras = self.extras().lock();
        let place = extras.queued_at.take();
        extras.has_left |= place.is_some();
        let has_left = extras.has_left;
        drop(extras);
        if let Some(lease) = place.and_then(|place| self.holder.table.leave(place)) {
            // Granted, and not returned yet.
            self.holder.table.release(&lease);
        }
        has_left
    }

    /// Marks the tenure, so that the readers of ends wait for its end. After closing there are no later ones.
    pub(crate) fn mark_awaited(&self) {
        let pending = self.holder.leases.readers.add_pending();
        // AcqRel: as in `state`. If it is over, its end was sent, or is counted.
        let state = self.state.fetch_or(AWAITED_BY_READERS, Ordering::AcqRel);
        if state & AWAITED_BY_READERS == 0 && cause_in(state).is_none() {
            pending.keep();
        }
    }

    /// Cleans up the extras: wakes the futures that wait for the end, cancels the timers, and leaves the queue.
    #[cold]
    fn clean_up(&self) {
        let mut extras = self.extras().lock();
        let (place, timer, wakers) =
            (extras.queued_at.take(), extras.check.clear(), extras.wakers.take());
        let renewal = extras.renewal.clear();
        drop(extras);
        wake_all(wakers);
        if let Some(renewal) = renewal {
            self.holder.table.base().cancel_renewal(renewal);
        }
        if let Some(timer) = timer {
            self.holder.table.base().forget(timer);
        }
        if let Some(lease) = place.and_then(|place| self.holder.table.leave(place)) {
            // Granted, and not returned yet: the next request is to have it.
            self.holder.table.release(&lease);
        }
    }

    /// Wakes the futures that wait for the end. They look at the state again.
    pub(crate) fn wake_watchers(&self) {
        let wakers = self.extras().lock().wakers.take();
        wake_all(wakers);
    }

    /// Removes the request from the holder's list. By now nothing is left of it in the table.
    pub(crate) fn leave(&self) {
        // Relaxed: as in `begin`.
        if self.roster_index.load(Ordering::Relaxed) != UNLISTED {
            let own = self.holder.roster.lock().remove(self.roster_index());
            drop(own);
        }
        if self.state() & HAS_CLEANUP != 0 {
            self.wake_watchers();
        }
    }

    /// Writes a handle of the lease, with the name of its type.
    pub(crate) fn fmt_as(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("holder", &self.holder.name)
            .field("token", &self.granted().map(Handle::token))
            .field("ended", &self.cause())
            .finish_non_exhaustive()
    }

    /// Returns whether it is on the holder's list.
    pub(crate) fn is_listed(&self) -> bool {
        let roster = self.holder.roster.lock();
        roster.get(self.roster_index()).is_some_and(|own| core::ptr::eq(Arc::as_ptr(own), self))
    }
}
