//! A tenure until its grant: the first attempt, and its place in a queue.
//!
//! A future that waits may never be polled again, so ending its holder or closing the leases must take it out of the
//! queue. The [`QUEUED`] mark passes the place between threads: the one that clears it owns the place. The future does
//! so for each poll. Any other thread also sets [`DISMISSED`], after which the future only fails.

use core::mem::{self, MaybeUninit};
use core::task::Waker;

use super::holder::HolderState;
use super::tenure::{Settle, Tenure};
use super::tenure_state::{
    ASKING, AWAITED_BY_READERS, DISMISSED, GRANTED, HAS_CLEANUP, HELD, PHASE, QUEUED, REPORTS_END,
    cause_in, dismissed,
};
use crate::engine::first_try::FirstTry;
use crate::holder::backend::QueuePlace;
use crate::holder::error::{AcquireError, Cause};
use crate::store::handle::Handle;
use crate::store::key::Key;
use crate::sync::atomic::Ordering;
use crate::sync::std_arc::Arc;
use crate::sync::wake::Wake;

/// Ends a request that has nothing in the table when it is dropped.
pub(super) struct GiveUp<'a, K: Key>(pub(super) &'a Tenure<K>);

impl<K: Key> Drop for GiveUp<'_, K> {
    #[cold]
    fn drop(&mut self) {
        let _settle = Settle(self.0);
        let _ = self.0.end(Cause::Released);
    }
}

impl<K: Key> Tenure<K> {
    /// Checks a new request against what its holder and its leases were told before they could find it.
    pub(crate) fn admit(&self) -> Result<(), AcquireError> {
        let leases = &self.holder.leases;
        if self.holder.is_ended() {
            return Err(AcquireError::HolderEnded);
        }
        if leases.readers.is_watched_or_closed() {
            if leases.readers.is_closed() {
                return Err(AcquireError::Closed);
            }
            self.report_end();
        }
        Ok(())
    }

    /// Begins a request, and tries the table once. This is the whole uncontended acquire: `Ok` is a held lease that
    /// nothing watches. Otherwise the caller continues from the result of the attempt.
    #[inline(always)]
    pub(crate) fn start(holder: Arc<HolderState<K>>, key: K) -> Result<Self, (Self, FirstTry)> {
        let (tenure, id) = Self::begin(holder, key);
        let holder = &*tenure.holder;

        if holder.is_ended() || holder.leases.readers.is_watched_or_closed() {
            return Err((tenure, FirstTry::Skipped));
        }
        let (table, ticks) = (holder.table(), holder.terms.granted_ticks);
        // The code of the key may panic.
        let on_panic = GiveUp(&tenure);
        // SAFETY: the state lets no other thread read the cell yet.
        let first =
            unsafe { tenure.lease.write(|cell| table.first_try(&tenure.key, id, ticks, cell)) };
        mem::forget(on_panic);
        let (state, held) = (&tenure.state, HELD | GRANTED);
        // Release: a thread that finds it held finds the lease. Relaxed on failure: the caller uses `hold`.
        let hold = || state.compare_exchange(ASKING, held, Ordering::Release, Ordering::Relaxed);
        if matches!(first, FirstTry::Granted) && hold().is_ok() {
            return Ok(tenure);
        }
        Err((tenure, first))
    }

    /// Stores a lease for [`hold`](Self::hold).
    ///
    /// # Safety
    ///
    /// The caller is the request's future, which is not queued, dismissed or granted.
    #[inline]
    pub(crate) unsafe fn store(&self, lease: Handle<K>) {
        // SAFETY: by the contract, the state lets no other thread read the cell.
        unsafe {
            self.lease.write(|cell| *cell = MaybeUninit::new(lease));
        };
    }

    /// Publishes the stored lease, and returns whether the caller must [report](Self::report_grant) it. If the request
    /// was ended meanwhile, releases the lease and returns `None`.
    ///
    /// # Safety
    ///
    /// The caller is the request's future, and has just stored a lease.
    #[inline(always)]
    pub(crate) unsafe fn hold(&self) -> Option<bool> {
        let held = |state| (state & PHASE == ASKING).then_some(state & !PHASE | HELD | GRANTED);
        // AcqRel, Acquire: a thread that finds it held finds the lease; and as in `state`.
        match self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, held) {
            Ok(state) => Some(state & (HAS_CLEANUP | REPORTS_END) != 0),
            Err(_) => {
                // SAFETY: by the contract.
                self.holder.table().release(unsafe { self.lease.get() });
                None
            }
        }
    }

    /// Stores where the request waits. Returns `false` if it was ended or the leases were closed meanwhile: then the
    /// caller leaves the queue.
    ///
    /// # Safety
    ///
    /// As for [`store`](Self::store).
    pub(crate) unsafe fn queue(&self, place: QueuePlace) -> bool {
        // SAFETY: by the contract, the state lets no other thread read the cell.
        unsafe { self.lease.set_place(place) };
        let queued =
            |state| (state & (PHASE | AWAITED_BY_READERS) == ASKING).then_some(state | QUEUED);
        // Release: publishes the place. Relaxed on failure: the caller reads the state again.
        let queued = self.state.fetch_update(Ordering::Release, Ordering::Relaxed, queued);
        if queued.is_ok_and(|state| state & REPORTS_END != 0) {
            self.record_wait();
        }
        queued.is_ok()
    }

    /// Takes back the request's place in a queue, if it has one. Fails if the request was ended or closed.
    ///
    /// # Safety
    ///
    /// The caller is the request's future.
    pub(crate) unsafe fn take_place(&self) -> Result<Option<QueuePlace>, AcquireError> {
        let take = |state| (state & QUEUED != 0).then_some(state & !QUEUED);
        // Relaxed: the future wrote the place itself. Acquire on failure: as in `state`.
        match self.state.fetch_update(Ordering::Relaxed, Ordering::Acquire, take) {
            // SAFETY: this thread cleared the mark.
            Ok(_) => Ok(Some(unsafe { self.lease.place() })),
            Err(state) if cause_in(state).is_some() => Err(AcquireError::HolderEnded),
            Err(state) if state & (DISMISSED | AWAITED_BY_READERS) != 0 => {
                Err(AcquireError::Closed)
            }
            Err(_) => Ok(None),
        }
    }

    /// Dismisses a waiting request because the leases are closed. For any other tenure, makes the readers of ends wait
    /// for its end.
    pub(super) fn close(&self) {
        let pending = self.holder.leases.readers.add_pending();
        let close = |state| match state & (QUEUED | DISMISSED | AWAITED_BY_READERS) {
            QUEUED => Some(dismissed(state)),
            0 if cause_in(state).is_none() => Some(state | AWAITED_BY_READERS),
            // Another call has closed it, or its end was sent or is counted.
            _ => None,
        };
        // AcqRel, Acquire: pairs with `queue`; and as in `state`.
        match self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, close) {
            // SAFETY: this thread dismissed it.
            Ok(state) if state & QUEUED != 0 => drop(unsafe { self.leave_queue() }.map(Wake::up)),
            Ok(_) => pending.keep(),
            Err(_) => {}
        }
    }

    /// Takes the request out of its queue, and passes on what it was granted. Returns the waker that the queue had.
    ///
    /// # Safety
    ///
    /// The caller has replaced [`QUEUED`] by [`DISMISSED`].
    #[cold]
    pub(super) unsafe fn leave_queue(&self) -> Option<Waker> {
        let _settle = Settle(self);
        let table = self.holder.table();
        // SAFETY: by the contract the place is this thread's, and the future writes the cell no more.
        let (lease, waker) = match unsafe { self.lease.place() } {
            QueuePlace::Queue { hash, ticket } => table.base().dismiss(hash, ticket),
            place @ QueuePlace::Slots { .. } => self.holder.leases.slots().dismiss(place),
            place @ QueuePlace::Remote(_) => (table.leave(place), None),
        };
        if let Some(lease) = lease {
            table.release(&lease);
        }
        waker
    }
}
