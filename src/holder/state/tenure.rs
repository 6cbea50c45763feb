//! One request and its lease, from the first poll to the end.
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

use super::holder::HolderState;
use super::lease_cell::LeaseCell;
use super::roster::{Entry, Pooled, Roster};
use super::tenure_state::{
    ASKING, AWAITED_BY_READERS, DISMISSED, GRANTED, HAS_CLEANUP, HAS_NOTES, HELD, PHASE,
    PROVISIONAL, QUEUED, RENEWED_IN_BACKGROUND, REPORTS_END, REVOKED, SETTLED, UNLISTED, cause_in,
    dismissed, ended,
};
use crate::error::RenewError;
use crate::holder::backend::RenewalTimer;
use crate::holder::error::Cause;
use crate::holder::report::ends::End;
use crate::holder::time::reminder::Reminder;
use crate::id::HolderId;
use crate::store::handle::Handle;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::AtomicU64 as Count;
use crate::sync::wakers::{Wakers, wake_all};
use crate::waiting::timers::Timer;

/// One request of a holder, and the lease that it is granted. Each handle of the lease has a clone.
pub(crate) type Tenure<K> = Entry<TenureData<K>>;

pub(crate) struct TenureData<K: Key> {
    pub(crate) holder: Arc<HolderState<K>>,
    pub(crate) key: K,
    pub(super) lease: LeaseCell<K>,
    /// The phase and the marks: see [`tenure_state`](super::tenure_state).
    pub(super) state: AtomicU64,
}

/// The parts of a tenure that a short lease never touches.
#[derive(Default)]
pub(crate) struct Notes {
    /// One more than the tick of the grant. 0: the lease was not renewed yet, so its deadline says when that was.
    began: Count,
    /// Tells a [`WeakTenure`] whether the slot has been reused.
    generation: Count,
    extras: OnceBox<Lock<Extras>>,
}

impl Notes {
    /// Prepares the notes for the slot's next tenure, and returns the extras to drop.
    ///
    /// # Safety
    ///
    /// The caller has exclusive access.
    #[cold]
    unsafe fn reset(&self) -> Option<Box<Lock<Extras>>> {
        // Relaxed, both: freeing the slot releases them.
        self.began.store(0, Ordering::Relaxed);
        self.generation.fetch_add(1, Ordering::Relaxed);
        // SAFETY: by the contract.
        unsafe { self.extras.take() }
    }
}

/// What watchers and background renewals need. It is cleaned up at the end.
#[derive(Default)]
pub(crate) struct Extras {
    /// Of futures that wait for the end of the lease, or for its revocation.
    pub(crate) wakers: Wakers,
    /// The lease is renewed in the background until this tick.
    pub(crate) renewed_until: u64,
    /// The timer for the next renewal in the background.
    pub(crate) renewal: Reminder<(), RenewalTimer>,
    /// The timer by which the table's sweeper checks whether the lease is over.
    pub(crate) check: Reminder<u64, Timer>,
}

// SAFETY: `Tenure::insert` uses the roster of `holder`. Zeroed notes are two zeros and an empty box.
unsafe impl<K: Key> Pooled for TenureData<K> {
    type Notes = Notes;

    #[inline(always)]
    fn roster(&self) -> &Roster<Self> {
        &self.holder.roster
    }

    #[inline(always)]
    unsafe fn discard(self, index: usize, free: impl FnOnce(&Roster<Self>)) {
        let Self { holder, key, state, .. } = self;
        if state.into_inner() & HAS_NOTES == 0 {
            free(&holder.roster);
        } else {
            // SAFETY: only references to the tenure use its notes, and none is left.
            let extras = unsafe { holder.roster.notes(index).reset() };
            free(&holder.roster);
            drop(extras);
        }
        drop(key);
    }
}

/// A reference that does not keep a tenure alive, for timers and wakers.
pub(crate) struct WeakTenure<K: Key> {
    holder: Weak<HolderState<K>>,
    index: usize,
    generation: u64,
}

impl<K: Key> WeakTenure<K> {
    pub(crate) fn upgrade(&self) -> Option<Tenure<K>> {
        let tenure = self.holder.upgrade()?.roster.get(self.index)?;
        (tenure.generation() == self.generation).then_some(tenure)
    }
}

/// [Settles](Tenure::settle) a tenure when it is dropped, also if the code of a key panics.
pub(super) struct Settle<'a, K: Key>(pub(super) &'a Tenure<K>);

impl<K: Key> Drop for Settle<'_, K> {
    fn drop(&mut self) {
        self.0.settle();
    }
}

impl<K: Key> Tenure<K> {
    /// Adds a request to its holder's roster, and returns it with its id in the table.
    #[inline(always)]
    pub(super) fn begin(holder: Arc<HolderState<K>>, key: K) -> (Self, HolderId) {
        Self::insert(holder, key, LeaseCell::new, ASKING)
    }

    /// Returns the tenure of a lease that [nothing else can want](crate::holder::backend::unshared), and so needed no
    /// request. Its holder does not list it: the caller [ends](Self::end_for_holder) it with the holder.
    #[inline]
    pub(crate) fn unshared(holder: Arc<HolderState<K>>, key: K, lease: Handle<K>) -> Self {
        Self::insert(holder, key, || LeaseCell::with(lease), HELD | GRANTED | UNLISTED).0
    }

    #[inline(always)]
    pub(super) fn insert(
        holder: Arc<HolderState<K>>,
        key: K,
        lease: impl FnOnce() -> LeaseCell<K>,
        state: u64,
    ) -> (Self, HolderId) {
        let vacancy = holder.vacancy();
        let id = vacancy.id;
        let data = TenureData { holder, key, lease: lease(), state: AtomicU64::new(state) };
        // SAFETY: the slot is of this holder's roster.
        (unsafe { vacancy.publish(data) }, id)
    }

    /// Returns the request's id in the table.
    pub(crate) fn id(&self) -> HolderId {
        self.roster().id(self.index())
    }

    pub(crate) fn downgrade(&self) -> WeakTenure<K> {
        self.use_notes();
        let holder = Arc::downgrade(&self.holder);
        WeakTenure { holder, index: self.index(), generation: self.generation() }
    }

    fn generation(&self) -> u64 {
        // Relaxed: it changes only while the slot is private.
        self.notes().generation.load(Ordering::Relaxed)
    }

    fn notes(&self) -> &Notes {
        self.roster().notes(self.index())
    }

    /// Returns the notes for writing, so they are reset with the slot.
    fn use_notes(&self) -> &Notes {
        // Relaxed: only the thread that drops the last reference reads the mark.
        self.state.fetch_or(HAS_NOTES, Ordering::Relaxed);
        self.notes()
    }

    /// Returns the extras, and makes them if there are none.
    pub(super) fn extras(&self) -> &Lock<Extras> {
        self.notes().extras.get_or_init(|| {
            self.use_notes();
            Lock::new(Extras::default())
        })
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
        if let Some(began) = self.notes().began.load(Ordering::Relaxed).checked_sub(1) {
            return Some(began);
        }
        let table = self.holder.table();
        table.began(self.granted()?, table.base().rate().ticks_floor(self.holder.terms.granted))
    }

    /// Stores when the lease was granted, before the first deadline, from which that follows, is moved.
    pub(crate) fn keep_began(&self) {
        // Relaxed, both: as in `began`.
        if self.notes().began.load(Ordering::Relaxed) == 0 {
            let began = self.began().map_or(0, |began| began + 1);
            self.use_notes().began.store(began, Ordering::Relaxed);
        }
    }

    /// Moves the deadline in the table.
    pub(crate) fn renew_in_table(&self, granted_for: Duration) -> Result<(), RenewError> {
        self.keep_began();
        self.holder.table().renew(self.lease(), granted_for, self.holder.terms.margin)?;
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

    /// Ends the request or the lease for its holder. The caller releases it in the table. `Err`: it was over before,
    /// and that cause stays.
    pub(crate) fn end(&self, cause: Cause) -> Result<(), Cause> {
        self.end_from(cause, |_| true)
    }

    /// Ends a valid lease as released with one CAS, if nothing watches it. Returns the lease, which the caller releases
    /// in the table. `None`: nothing has changed, and the caller uses [`end`](Self::end).
    #[inline(always)]
    pub(crate) fn end_plainly(&self) -> Option<&Handle<K>> {
        let state = self.state();
        // The casts leave out the role.
        if (state & !(HAS_NOTES | UNLISTED)) as u32 != (HELD | GRANTED) as u32 {
            return None;
        }
        let lease = self.granted_in(state)?;
        let released = ended(state, Cause::Released).0;
        let is_valid = self.holder.table().valid_for(lease) > self.holder.terms.margin;
        // Release: as in `state`. Relaxed on failure: the caller starts again.
        let end =
            || self.state.compare_exchange(state, released, Ordering::Release, Ordering::Relaxed);
        (is_valid && end().is_ok()).then_some(lease)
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
                    let _settle = Settle(self.0);
                    self.0.holder.table().release(lease);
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
            (cause_in(state).is_none() && may(state)).then(|| dismissed(ended(state, cause).0))
        };
        // AcqRel, Acquire: as in `state`.
        let done = self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, end);
        if let Ok(state) = done {
            // Dropped after the end was sent, also if the code of a key panics.
            let _last = (state & AWAITED_BY_READERS != 0).then(|| readers.take_pending());
            // 2. Wake the futures that wait for the end.
            if state & HAS_CLEANUP != 0 {
                self.clean_up();
            }
            if state & QUEUED != 0 {
                // SAFETY: this thread dismissed it.
                let waker = unsafe { self.leave_queue() };
                // A future that gives up needs no wake-up.
                wake_all(waker.filter(|_| cause != Cause::Released).into_iter().collect());
            }
            #[cfg(feature = "tracing")]
            if state & (PHASE | PROVISIONAL) == HELD {
                self.trace_loss(ended(state, cause).1);
            }
            // 3. Report the end.
            if let Some(sending) = &sending {
                self.record_end();
                if state & (PHASE | PROVISIONAL) == HELD {
                    let (key, holder) = (self.key.clone(), self.holder.name.clone());
                    let (token, cause) = (self.lease().token(), ended(state, cause).1);
                    sending.send(&End { key, holder, token, cause, mode: self.mode() });
                }
            }
        }
        done.map(drop).map_err(|state| cause_in(state).unwrap_or(cause))
    }

    /// Cleans up the extras: wakes the futures that wait for the end, and cancels the timers.
    #[cold]
    fn clean_up(&self) {
        let mut extras = self.extras().lock();
        let (timer, wakers) = (extras.check.clear(), extras.wakers.take());
        let renewal = extras.renewal.clear();
        drop(extras);
        wake_all(wakers);
        if let Some(renewal) = renewal {
            self.holder.table().base().cancel_renewal(renewal);
        }
        if let Some(timer) = timer {
            self.holder.table().base().forget(timer);
        }
    }

    /// Wakes the futures that wait for the end. They look at the state again.
    pub(crate) fn wake_watchers(&self) {
        let wakers = self.extras().lock().wakers.take();
        wake_all(wakers);
    }

    /// Drops the reference of the request's future or of the lease, which has left nothing in the table.
    #[inline(always)]
    pub(crate) fn leave(self) {
        if let Some(shared) = self.drop_if_unique() {
            shared.leave_shared();
        }
    }

    #[inline(never)]
    fn leave_shared(self) {
        // The thread that dismissed a request may still be releasing its grant, and settles it then.
        if self.state() & DISMISSED == 0 {
            self.settle();
        }
    }

    /// Records that nothing is left of the tenure in the table, and wakes the futures that wait for that.
    fn settle(&self) {
        // Release: a thread that finds the mark finds the resource released.
        if self.state.fetch_or(SETTLED, Ordering::Release) & HAS_CLEANUP != 0 {
            self.wake_watchers();
        }
    }

    /// Returns whether the tenure counts among the requests and leases of its holder.
    pub(super) fn is_listed(&self) -> bool {
        self.state() & (UNLISTED | SETTLED) == 0
    }

    /// Writes a handle of the lease, with the name of its type.
    pub(crate) fn fmt_as(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("holder", &self.holder.name)
            .field("token", &self.granted().map(Handle::token))
            .field("ended", &self.cause())
            .finish_non_exhaustive()
    }
}
