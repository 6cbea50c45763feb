//! A request: its admission, its place in a queue, and its grant.

use core::mem::{self, MaybeUninit};
use core::task::Waker;

use super::end::Settle;
use super::lease_cell::LeaseCell;
use super::marks::{
    ASKING, AWAITED_BY_READERS, DISMISSED, GRANTED, HAS_CLEANUP, HELD, PHASE, PROVISIONAL, QUEUED,
    REPORTS_END, SENDING, UNLISTED, asking, cause_in, dismissed,
};
use crate::engine::first_try::FirstTry;
use crate::holder::common::error::{AcquireError, Cause};
use crate::holder::common::role::Role;
use crate::holder::state::grant::{Grant, Place};
use crate::holder::state::holder::{HolderState, Tenure, TenureData};
use crate::store::key::Key;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;

/// Ends a request that has nothing in the table when it is dropped.
struct GiveUp<'a, K: Key>(&'a Tenure<K>);

impl<K: Key> Drop for GiveUp<'_, K> {
    #[cold]
    fn drop(&mut self) {
        let _settle = Settle(self.0);
        let _ = self.0.end(Cause::Released);
    }
}

// ---- 1. the request ---------------------------------------------------------------------------------
//
// A request enters its holder's roster before it reads the flags that reject it. So `Holder::end` and `Leases::close`,
// which set a flag and then scan the rosters, miss no request.

impl<K: Key> Tenure<K> {
    /// Begins a request, and tries its backend once. `Ok` is a held lease that nothing watches. Otherwise the caller
    /// continues from the result of the attempt.
    #[inline(always)]
    pub(crate) fn start(
        holder: Arc<HolderState<K>>,
        key: K,
        role: Role,
    ) -> Result<Self, (Self, FirstTry)> {
        Self::attempt(Self::insert(holder, key, LeaseCell::new, asking(role)), asking(role))
    }

    #[inline(always)]
    pub(in crate::holder) fn attempt(tenure: Self, asked: u64) -> Result<Self, (Self, FirstTry)> {
        let holder = &*tenure.holder;
        if holder.is_ended() || holder.leases.flags.is_watched_or_closed() {
            return Err((tenure, FirstTry::Skipped));
        }
        // The code of the key may panic.
        let on_panic = GiveUp(&tenure);
        // SAFETY: the state lets no other thread read the cell yet.
        let first = unsafe { tenure.lease.write(|cell| holder.backend().first_try(&tenure, cell)) };
        mem::forget(on_panic);
        let state = &tenure.state;
        let held = asked & !PHASE | HELD | GRANTED;
        // Release: a thread that finds it held finds the lease. Relaxed on failure: the caller uses `hold`.
        let hold = || state.compare_exchange(asked, held, Ordering::Release, Ordering::Relaxed);
        if matches!(first, FirstTry::Granted) && hold().is_ok() {
            return Ok(tenure);
        }
        Err((tenure, first))
    }

    #[inline(always)]
    fn insert(
        mut holder: Arc<HolderState<K>>,
        key: K,
        lease: impl FnOnce() -> LeaseCell,
        state: u64,
    ) -> Self {
        let vacancy = holder.vacancy();
        let data = TenureData { holder, key, lease: lease(), state: AtomicU64::new(state) };
        // SAFETY: the slot is of this holder's roster.
        unsafe { vacancy.publish(data) }
    }

    /// Returns the tenure of a lease that [nothing else can want](crate::holder::state::unshared), and so needed no
    /// request. Its holder does not list it: the caller [ends](Self::end_for_holder) it with the holder.
    #[inline]
    pub(crate) fn unshared(holder: Arc<HolderState<K>>, key: K, lease: Grant) -> Self {
        Self::insert(holder, key, || LeaseCell::with(lease), HELD | GRANTED | UNLISTED)
    }

    /// Begins a request whose lease is not reported until it is [confirmed](Self::confirm).
    pub(crate) fn provisional(permit_holder: Arc<HolderState<K>>, key: K, role: Role) -> Self {
        Self::insert(permit_holder, key, LeaseCell::new, asking(role) | PROVISIONAL)
    }

    /// Checks a new request against what its holder and its leases were told before they could find it.
    #[inline]
    pub(crate) fn admit(&self) -> Result<(), AcquireError> {
        let leases = &self.holder.leases;
        if self.holder.is_ended() {
            return Err(AcquireError::HolderEnded);
        }
        if leases.flags.is_watched_or_closed() {
            if leases.flags.is_closed() {
                return Err(AcquireError::Closed);
            }
            self.report_end();
        }
        Ok(())
    }
}

// ---- 2. the queue -----------------------------------------------------------------------------------
//
// A future that waits may never be polled again, so ending its holder or closing the leases must take it out of the
// queue. The `QUEUED` mark passes the place between threads: the one that clears it owns the place. The future does so
// for each poll. Any other thread also sets `DISMISSED`, after which the future only fails.

impl<K: Key> Tenure<K> {
    /// Stores where the request waits. Returns `false` if it was ended or the leases were closed meanwhile: then the
    /// caller leaves the queue.
    ///
    /// # Safety
    ///
    /// As for [`store`](Self::store).
    pub(crate) unsafe fn queue(&self, place: Place) -> bool {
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
    pub(crate) unsafe fn take_place(&self) -> Result<Option<Place>, AcquireError> {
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
    pub(in crate::holder) fn close(&self) {
        let pending = self.holder.leases.readers.add_pending();
        let close = |state| match state & (QUEUED | DISMISSED | AWAITED_BY_READERS) {
            QUEUED => Some(dismissed(state)),
            0 if cause_in(state).is_none() || state & SENDING != 0 => {
                Some(state | AWAITED_BY_READERS)
            }
            // Another call has closed it, or it has no end left to send.
            _ => None,
        };
        // AcqRel, Acquire: pairs with `queue`; and as in `state`.
        match self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, close) {
            // SAFETY: this thread dismissed it.
            Ok(state) if state & QUEUED != 0 => wake_all(unsafe { self.leave_queue() }),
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
        // SAFETY: by the contract the place is this thread's, and the future writes the cell no more.
        let (lease, waker) = self.holder.backend().leave(self, unsafe { self.lease.place() });
        if let Some(lease) = lease {
            self.holder.keeper().release(&lease);
        }
        waker
    }
}

// ---- 3. the grant -----------------------------------------------------------------------------------
//
// The future stores the lease in the cell, and then publishes it in the state. If the request was ended meanwhile, that
// fails, and the future releases the lease.

impl<K: Key> Tenure<K> {
    /// Stores a lease for [`hold`](Self::hold).
    ///
    /// # Safety
    ///
    /// The caller is the request's future, which is not queued, dismissed or granted.
    #[inline]
    pub(crate) unsafe fn store(&self, lease: Grant) {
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
                unsafe { self.release_stored() };
                None
            }
        }
    }

    /// Releases and drops a lease that was never published.
    ///
    /// # Safety
    ///
    /// As for [`hold`](Self::hold), which has failed.
    #[cold]
    unsafe fn release_stored(&self) {
        // SAFETY: by the contract, no other thread reads the cell, and this one does not after the release.
        let (lease, _owned) = unsafe { (self.lease.get(), self.lease.take_owned()) };
        self.holder.keeper().release(lease);
    }

    /// Keeps the tenure off the fast path of [`discard`](Pooled::discard), which would leak a remote grant.
    pub(crate) fn expect_remote_grant(&self) {
        self.use_notes();
    }

    /// Reports a lease that was just granted, for whose end something waits already.
    #[cold]
    pub(crate) fn report_grant(&self) {
        self.record_grant();
        self.report_end();
    }

    pub(crate) fn confirm(&self) {
        // Relaxed: the mark only filters reports.
        self.state.fetch_and(!PROVISIONAL, Ordering::Relaxed);
        self.record_grant();
    }
}
