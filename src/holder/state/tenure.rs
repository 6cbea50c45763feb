//! The life of a lease, from its request to its release.
//!
//! A *tenure* is one request and the lease that it is granted. Its [state](super::marks) is one word:
//!
//! ```text
//! asking (queued or not) --> held --> ended, with a cause --> settled
//!    `------------------------------------^
//! ```
//!
//! The sections of this file follow that order. No lock is held while a backend is called or the user's code runs: wakers,
//! and the methods of keys. [`watching`](super::watching) has the watchers and the renewals in the background.

use core::fmt;
use core::mem::{self, MaybeUninit};
use core::ptr::{self, NonNull};
use core::task::Waker;
use core::time::Duration;

use super::backend::Place;
use super::contention::Blocked;
use super::holder::HolderState;
use super::lease_cell::LeaseCell;
use super::marks::{
    ASKING, AWAITED_BY_READERS, COUNTED, DISMISSED, GRANTED, HAS_CLEANUP, HAS_NOTES, HELD, PHASE,
    PROVISIONAL, QUEUED, RENEWED_IN_BACKGROUND, REPORTS_END, REVOKED, ROLE_SHIFT, SENDING, SETTLED,
    SHORT, TAKEN, UNLISTED, asking, cause_in, counted, dismissed, ended, spot_in,
};
use super::roster::{Entry, Pooled, Roster, Vacancy};
use crate::engine::first_try::FirstTry;
use crate::holder::deadline::Deadline;
use crate::holder::error::{AcquireError, Cause, Lost};
use crate::holder::grant::{Apart, Grant, NotRenewed};
use crate::holder::report::end::End;
use crate::holder::role::{Mode, Role};
use crate::holder::short::index::{Counted, ShortIndex, Spot};
use crate::holder::short::lease::{Ending, ShortLease, Whereabouts};
use crate::id::{HolderId, Token};
use crate::store::handle::Handle;
use crate::store::key::Key;
use crate::store::stripes::Counter;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::AtomicU64 as Count;
use crate::sync::wake::wake_all;
use crate::sync::waker_set::Wakers;
use crate::sync::{Lock, panics};
use crate::time::Timer;

/// The tick at which the clock of a keyed lock's leases stands still.
pub(crate) const STOPPED_AT: u64 = 1;

/// One request of a holder, and the lease that it is granted. Each handle of the lease has a clone.
pub(crate) type Tenure<K> = Entry<TenureData<K>>;

pub(crate) struct TenureData<K: Key> {
    pub(crate) holder: Arc<HolderState<K>>,
    pub(crate) key: K,
    pub(super) lease: LeaseCell,
    /// The phase and the marks: see [`marks`](super::marks).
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
    /// Prepares the notes for the slot's next tenure. Returns the extras to drop, unless that tenure may `reuse` them.
    ///
    /// # Safety
    ///
    /// The caller has exclusive access.
    #[inline]
    unsafe fn reset(&self, reuse: bool) -> Option<Box<Lock<Extras>>> {
        // Relaxed, all: freeing the slot releases them.
        self.began.store(0, Ordering::Relaxed);
        self.generation.store(self.generation.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        // SAFETY: by the contract.
        let extras = unsafe { self.extras.get_mut() }?;
        extras.get_mut().renewal_due = None;
        // SAFETY: the same.
        if reuse { None } else { unsafe { self.extras.take() } }
    }
}

/// The slots of a roster up to this index keep their extras, so that watching a lease allocates nothing.
const REUSED_EXTRAS: usize = 1024;

/// What watchers and background renewals need. Without the mark [`HAS_CLEANUP`], it has no waker and no timer.
#[derive(Default)]
pub(crate) struct Extras {
    /// Of futures that wait for the end of the lease, or for its revocation.
    pub(super) wakers: Wakers,
    /// With the mark [`RENEWED_IN_BACKGROUND`], the lease is renewed until this tick.
    pub(super) renewed_until: u64,
    /// The next renewal in the background, while it has no timer: its tick, and the process that asked for it.
    pub(super) renewal_due: Option<(u64, u64)>,
    /// The timer for the next renewal in the background.
    pub(super) renewal: Timer,
    /// The timer by which the table's sweeper checks whether the lease has expired.
    pub(super) check: Timer,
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
        let Self { holder, key, state, lease } = self;
        let state = state.into_inner();
        if state & (HAS_NOTES | HAS_CLEANUP | COUNTED) == 0 {
            free(&holder.roster);
        } else if state & SHORT != 0 {
            // SAFETY: a short lease is written before its tenure is published.
            let promoted = unsafe { lease.get() }.short().and_then(ShortLease::handle_to_free);
            // SAFETY: by the contract.
            unsafe { Self::discard_marked(&holder, state, promoted, index, free) };
        } else {
            // SAFETY: the mark says that there is a lease, and no reference to it is left.
            let owned = (state & GRANTED != 0).then(|| unsafe { lease.take_owned() });
            // SAFETY: by the contract.
            unsafe { Self::discard_owning(&holder, state, owned.flatten(), index, free) };
        }
        drop(holder);
        drop(key);
    }
}

impl<K: Key> TenureData<K> {
    /// Like [`discard_marked`](Self::discard_marked), for a tenure without a short lease. It is apart so that short leases
    /// do not pay for dropping a remote grant.
    ///
    /// # Safety
    ///
    /// No reference to the tenure is left.
    #[inline(never)]
    unsafe fn discard_owning(
        holder: &HolderState<K>,
        state: u64,
        _remote: Option<Arc<Deadline>>,
        index: usize,
        free: impl FnOnce(&Roster<Self>),
    ) {
        // SAFETY: by the contract.
        unsafe { Self::discard_marked(holder, state, None, index, free) };
    }

    /// Like [`discard`](Pooled::discard), for a tenure that has used the table or its notes.
    ///
    /// # Safety
    ///
    /// No reference to the tenure is left. `promoted` is the handle of its short lease.
    #[inline(never)]
    unsafe fn discard_marked(
        holder: &HolderState<K>,
        state: u64,
        promoted: Option<NonNull<Handle>>,
        index: usize,
        free: impl FnOnce(&Roster<Self>),
    ) {
        // SAFETY: by the contract, nothing refers to the box any more.
        drop(promoted.map(|handle| unsafe { Box::from_raw(handle.as_ptr()) }));
        if let (Some(spot), Some(index)) = (spot_in(state), &holder.leases.short) {
            // Nothing is left in the table: whoever releases a tenure's lease has a reference to the tenure.
            index.uncount(spot);
        }
        if state & (HAS_NOTES | HAS_CLEANUP) == 0 {
            return free(&holder.roster);
        }
        let reuse = state & HAS_CLEANUP == 0 && index < REUSED_EXTRAS;
        // SAFETY: only references to the tenure use its notes.
        let extras = unsafe { holder.roster.notes(index).reset(reuse) };
        free(&holder.roster);
        drop(extras);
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

/// The tick at which a lease was ended, if the clock was read for that.
pub(crate) struct EndedAt(Option<u64>);

/// [Settles](Tenure::settle) a tenure when it is dropped, also if the code of a key panics.
struct Settle<'a, K: Key>(&'a Tenure<K>);

impl<K: Key> Drop for Settle<'_, K> {
    fn drop(&mut self) {
        self.0.settle();
    }
}

/// Records that an end was sent when it is dropped, also if the code of a key panics.
struct Sent<'a, K: Key>(&'a Tenure<K>);

impl<K: Key> Drop for Sent<'_, K> {
    #[inline]
    fn drop(&mut self) {
        // AcqRel: pairs with `close`, which either finds the end sent, or has counted it as pending.
        if self.0.state.fetch_and(!SENDING, Ordering::AcqRel) & AWAITED_BY_READERS != 0 {
            drop(self.0.holder.leases.readers.take_pending());
        }
    }
}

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

/// A plain request that the fast path has not completed.
pub(crate) enum Start<K: Key> {
    /// It holds a short lease, and has yet to be [admitted](Tenure::admit_short).
    Unadmitted(Tenure<K>),
    /// It has got no cell. Its key may be held in the index.
    Blocked(Blocked<K>),
    /// It is published, and its backend was tried once, with this result.
    Tried(Tenure<K>, FirstTry),
}

impl<K: Key> From<(Tenure<K>, FirstTry)> for Start<K> {
    #[inline(always)]
    fn from((tenure, tried): (Tenure<K>, FirstTry)) -> Self {
        Self::Tried(tenure, tried)
    }
}

impl<K: Key> Tenure<K> {
    /// Begins a request for a plain lease. This is the whole uncontended acquire. `Ok` is a held lease that nothing watches.
    ///
    /// `IS_LOCK` skips what the leases of a [keyed lock](crate::holder::keyed_lock) do not need.
    #[inline]
    pub(crate) fn start_plain<const IS_LOCK: bool>(
        mut holder: Arc<HolderState<K>>,
        key: K,
    ) -> Result<Self, Start<K>> {
        // SAFETY: `holder` keeps its leases alive, and later the tenure does.
        let leases = unsafe { &*Arc::as_ptr(&holder.leases) };
        let Some(index) = &leases.short else { return Self::start_without_index(holder, key) };
        // Hash the key. This is the only code of the user's, and nothing has to be undone if it panics.
        let (spot, term) = (index.spot(&key), holder.terms.granted_ticks);
        index.prefetch(spot);
        let now = match if IS_LOCK { Some(STOPPED_AT) } else { holder.time().now_if_granting(term) }
        {
            Some(now) if IS_LOCK || holder.may_grant_at(now) => now,
            _ => match holder.now_after_start() {
                Some(now) => now,
                None => return Self::start_in_table(holder.vacancy(), holder, key, spot),
            },
        };
        // Steps 1 to 3 of `docs/internals/short-leases.md`: claim a roster slot, and enter its address into the index.
        let (vacancy, deadline) = (holder.vacancy(), now + term);
        let Some((cell, token)) = index.enter(spot, vacancy.address(), false) else {
            return Self::start_blocked(vacancy, holder, key, (spot, now));
        };
        // Step 4: publish the lease. This CAS is the grant. It fails if a request for the table has found the slot first.
        let lease =
            LeaseCell::with(Grant::Apart(Apart::Short(ShortLease::new(token, cell, deadline))));
        // SAFETY: as for `leases`. No load passes a CAS, so what is needed after it is looked up before.
        let (owner, stripe) = (unsafe { &*Arc::as_ptr(&holder) }, index.stripes().tally());
        let data = TenureData { holder, key, lease, state: AtomicU64::new(HELD | GRANTED | SHORT) };
        // SAFETY: the slot is of this holder's roster.
        let tenure = match unsafe { vacancy.publish_unless_vetoed(data) } {
            Ok(tenure) => tenure,
            Err(TenureData { holder, key, .. }) => {
                // SAFETY: the lease was never published, so no other thread clears its cell.
                unsafe { cell.clear() };
                return Self::start_blocked(vacancy, holder, key, (spot, now));
            }
        };
        if IS_LOCK {
            return Ok(tenure);
        }
        // Check what was set by threads that could not find the lease yet.
        stripe.add(Counter::Grant, 1);
        index.scan_at(deadline + 1);
        if owner.is_ended() || leases.flags.is_watched_or_closed() {
            return Err(Start::Unadmitted(tenure));
        }
        Ok(tenure)
    }

    #[inline(never)]
    fn start_without_index(holder: Arc<HolderState<K>>, key: K) -> Result<Self, Start<K>> {
        Ok(Self::start(holder, key, Role::Plain)?)
    }

    /// Continues a request that has got no cell.
    #[inline(always)]
    fn start_blocked(
        vacancy: Vacancy<TenureData<K>>,
        holder: Arc<HolderState<K>>,
        key: K,
        (spot, now): (Spot, u64),
    ) -> Result<Self, Start<K>> {
        if !ShortIndex::fits(vacancy.address()) {
            return Self::start_in_table(vacancy, holder, key, spot);
        }
        // SAFETY: the slot is of this holder's roster.
        Err(Start::Blocked(unsafe { Blocked::new(vacancy, holder, key, (spot, now)) }))
    }

    /// Continues a request that is going to use the table, unless it finds its key in the index.
    #[inline(never)]
    pub(super) fn start_in_table(
        vacancy: Vacancy<TenureData<K>>,
        holder: Arc<HolderState<K>>,
        key: K,
        spot: Spot,
    ) -> Result<Self, Start<K>> {
        let index = holder.leases.index();
        let asked = ASKING | counted(index.count(spot));
        let has_rival = index.rivals(spot).next().is_some();
        let data =
            TenureData { holder, key, lease: LeaseCell::new(), state: AtomicU64::new(asked) };
        // SAFETY: the slot is of this holder's roster.
        let tenure = unsafe { vacancy.publish(data) };
        if has_rival {
            return Err(Start::Tried(tenure, FirstTry::Skipped));
        }
        Ok(Self::attempt(tenure, asked)?)
    }

    /// Repeats the first attempt of a request that has found its key [busy](FirstTry::Busy) in the table.
    pub(crate) fn try_again(self) -> Result<Self, Start<K>> {
        match self.state() {
            state if state & (SHORT - 1) == ASKING => Ok(Self::attempt(self, state)?),
            _ => Err(Start::Tried(self, FirstTry::Skipped)),
        }
    }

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
    pub(super) fn attempt(tenure: Self, asked: u64) -> Result<Self, (Self, FirstTry)> {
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

    /// Returns the tenure of a lease that [nothing else can want](crate::holder::unshared), and so needed no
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

    /// Like [`admit`](Self::admit), for a short lease that is published already. After an error the caller releases it.
    pub(crate) fn admit_short(&self) -> Result<(), AcquireError> {
        let withdraw = |state| cause_in(state).is_none().then_some(state | PROVISIONAL);
        // Relaxed, both: the mark only filters reports.
        let withdraw = || self.state.fetch_update(Ordering::Relaxed, Ordering::Relaxed, withdraw);
        match self.admit() {
            Err(error) if withdraw().is_ok() => return Err(error),
            // If another thread has ended the lease and reported that, the request was granted.
            _ if self.holder.leases.flags.is_recorded() => self.record_lease(),
            _ => {}
        }
        Ok(())
    }
}

// ---- 2. from the index to the table -----------------------------------------------------------------
//
// A request is counted before it uses the table, and so is a short lease before it is promoted. Both stay counted until
// they are dropped. [`contention`](super::contention) has the requests that find their key in the index.

impl<K: Key> Tenure<K> {
    /// Has the index count the tenure as using the table, once.
    pub(crate) fn count_in_index(&self) {
        if let (None, Some(index)) = (self.counted(), &self.holder.leases.short) {
            let spot = index.count(index.spot(&self.key));
            let mark = |state| (state & COUNTED == 0).then_some(state | counted(spot));
            // Release, Acquire: a thread that finds the mark clears the cell only after the count was raised.
            if self.state.fetch_update(Ordering::Release, Ordering::Acquire, mark).is_err() {
                index.uncount(spot);
            }
        }
    }

    /// Finishes the promotion of a short lease, as the keeper does before every answer.
    #[cold]
    pub(super) fn finish_move(&self) {
        self.holder.keeper().excludes_for(self.lease());
    }
}

// ---- 3. the queue -----------------------------------------------------------------------------------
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
    pub(super) fn close(&self) {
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
    unsafe fn leave_queue(&self) -> Option<Waker> {
        let _settle = Settle(self);
        // SAFETY: by the contract the place is this thread's, and the future writes the cell no more.
        let (lease, waker) = self.holder.backend().leave(self, unsafe { self.lease.place() });
        if let Some(lease) = lease {
            self.holder.keeper().release(&lease);
        }
        waker
    }
}

// ---- 4. the grant -----------------------------------------------------------------------------------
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

// ---- 5. checks and renewals -------------------------------------------------------------------------
//
// Before each step, the work renews its lease: it reads the deadline, and writes a new one only if less than a term is
// left. A check that finds the lease expired ends it.

impl<K: Key> Tenure<K> {
    /// Returns the token if the lease is valid.
    #[inline]
    pub(crate) fn check(&self) -> Result<Token, Lost> {
        if let Some(lease) = self.held() {
            if self.holder.keeper().valid_for(lease) > self.holder.terms.margin {
                return Ok(lease.token());
            }
        }
        self.left().map(|_| self.lease().token())
    }

    /// Returns for how many ticks the lease is valid for its holder. If it is over, this records the end.
    pub(crate) fn left(&self) -> Result<u64, Lost> {
        if let Some(cause) = cause_in(self.state()) {
            return Err(self.lost(cause, Duration::ZERO));
        }
        let checked = self.holder.keeper().check(self.lease(), self.holder.terms.margin);
        let valid = checked.map_err(|cause| self.end_as(cause))?;
        if valid.closing {
            self.note_revocation();
        }
        Ok(valid.remaining)
    }

    /// Returns how long the lease is valid for its holder; zero if it is over.
    pub(crate) fn remaining(&self) -> Duration {
        self.left().map_or(Duration::ZERO, |ticks| self.holder.time().rate().duration_floor(ticks))
    }

    /// Renews the lease for the next step of the work, and ends the renewals in the background.
    #[inline]
    pub(crate) fn renew(&self) -> Result<Token, Lost> {
        if let Some(lease) = self.plainly_held() {
            if self.holder.keeper().renewable_for(lease) >= self.holder.terms.enough {
                return Ok(lease.token());
            }
        }
        self.renew_slow()
    }

    /// Ends the renewals in the background, if there are any, and moves the deadline if it is too near.
    #[cold]
    #[inline(never)]
    fn renew_slow(&self) -> Result<Token, Lost> {
        self.stop_renewing();
        self.extend()
    }

    /// Moves the deadline, if needed, so that the lease is valid for a term at least.
    pub(crate) fn extend(&self) -> Result<Token, Lost> {
        if let Some(cause) = cause_in(self.state()) {
            return Err(self.lost(cause, Duration::ZERO));
        }
        let lease = self.lease();
        if self.has_whole_term() {
            return Ok(lease.token());
        }
        match self.move_deadline() {
            Ok(()) => Ok(lease.token()),
            Err(NotRenewed::Revoked(remaining)) => {
                self.note_revocation();
                Err(self.lost(Cause::Revoked, remaining))
            }
            Err(NotRenewed::Lost(cause)) => Err(self.end_as(cause)),
        }
    }

    /// Returns whether the lease needs no renewal.
    pub(super) fn has_whole_term(&self) -> bool {
        let (lease, keeper) = (self.lease(), self.holder.keeper());
        let left = match keeper.renewable_for(lease) {
            // The lease may have moved to or within the table, which must not decide whether it is renewed.
            0 if lease.token_in_table().is_some() => {
                keeper.check(lease, 0).ok().filter(|it| !it.closing).map_or(0, |it| it.remaining)
            }
            left => left,
        };
        left >= self.holder.terms.enough
    }

    /// Moves the deadline to the granted term from now.
    pub(crate) fn move_deadline(&self) -> Result<(), NotRenewed> {
        self.keep_began();
        let terms = &self.holder.terms;
        self.holder.keeper().renew(self.lease(), terms.granted_ticks, terms.margin)?;
        if self.state() & REPORTS_END != 0 {
            self.record_renewal();
        }
        Ok(())
    }

    /// Saves the time of the grant. It is derived from the first deadline, so call this before the deadline changes.
    pub(crate) fn keep_began(&self) {
        // Relaxed, both: as in `began`.
        if self.notes().began.load(Ordering::Relaxed) == 0 {
            let began = self.began().map_or(0, |began| began + 1);
            self.use_notes().began.store(began, Ordering::Relaxed);
        }
    }

    /// Records the end of a lease that its keeper reports as lost, and returns the error for it.
    fn end_as(&self, cause: Cause) -> Lost {
        // If it was over before, the first cause stays.
        let _ = self.end(cause);
        self.lost(cause_in(self.state()).unwrap_or(cause), Duration::ZERO)
    }

    /// Returns the error for a lease that is over, or ends after `left`.
    #[cold]
    pub(crate) fn lost(&self, cause: Cause, left: Duration) -> Lost {
        Lost::new(cause, left, self.holder.name.to_shared(), self.lease().token())
    }
}

// ---- 6. revocation and takeover ---------------------------------------------------------------------

impl<K: Key> Tenure<K> {
    /// Revokes this lease, and no later one on the resource. `false`: it is over.
    pub(crate) fn revoke(&self, grace: Duration) -> bool {
        let terms = &self.holder.terms;
        self.keep_began();
        // The deadline is later by the margin, so that the holder has all of the grace.
        let granted = grace.saturating_add(terms.margin_time);
        // Mark the cause first, or a concurrent check could report `Expired`. A remote lease
        // is marked only when the grantor has confirmed the revocation.
        let marks_first = self.lease().as_remote().is_none() && self.left().is_ok();
        // Relaxed: the keeper's revocation releases the mark to a thread that finds the lease ended.
        let is_first =
            marks_first && self.state.fetch_or(REVOKED, Ordering::Relaxed) & REVOKED == 0;
        let is_revoked = self.holder.keeper().revoke(self.lease(), granted, terms.margin);
        if is_first {
            if !is_revoked {
                // Relaxed: the mark only names the cause.
                self.state.fetch_and(!REVOKED, Ordering::Relaxed);
            } else if self.state() & HAS_CLEANUP != 0 {
                self.wake_watchers();
            }
        }
        if is_revoked {
            if let (true, Some(index)) = (self.is_short(), &self.holder.leases.short) {
                let time = self.holder.time();
                index.scan_at(time.now().saturating_add(time.ticks_at_most(granted) + 1));
            }
            #[cfg(feature = "tracing")]
            let _after_waking = crate::sync::log::Postpone::new();
            #[cfg(feature = "tracing")]
            self.trace_revocation(grace);
            self.note_revocation();
            self.report_end();
        }
        is_revoked
    }

    /// Records that the lease is being revoked, and wakes the futures that wait for its end or for an event.
    pub(crate) fn note_revocation(&self) {
        // Relaxed: a watcher registers with a read-modify-write of the same word. Either it sees `REVOKED`, or this
        // sees its `HAS_CLEANUP` and wakes it.
        let state = self.state.fetch_or(REVOKED, Ordering::Relaxed);
        if state & REVOKED == 0 && state & HAS_CLEANUP != 0 {
            self.wake_watchers();
        }
    }

    /// Marks a lease that is about to be taken over, so that a check which finds it replaced reports [`Cause::Taken`].
    /// Dropping the result ends the lease if it was replaced, and otherwise removes the mark.
    pub(crate) fn begin_takeover(&self) -> impl Sized {
        struct Taking<'a, K: Key>(&'a Tenure<K>);
        impl<K: Key> Drop for Taking<'_, K> {
            fn drop(&mut self) {
                panics::in_drop(|| {
                    if self.0.left().is_ok() {
                        // Relaxed: the mark only names the cause.
                        self.0.state.fetch_and(!TAKEN, Ordering::Relaxed);
                    }
                });
            }
        }
        // Relaxed: the CAS in the table releases the mark to a thread that finds the lease replaced.
        self.state.fetch_or(TAKEN, Ordering::Relaxed);
        Taking(self)
    }
}

// ---- 7. the end -------------------------------------------------------------------------------------
//
// 1. The state gets the cause.
// 2. The futures that wait for the end are woken.
// 3. The end is sent to the readers of ends.
// 4. The keeper gets the release, and the next request is granted.
// 5. The tenure is settled: its backend has nothing of it any more.

impl<K: Key> Tenure<K> {
    /// Releases a valid short lease that no other thread has seen, and drops the tenure, with one CAS. This is the whole
    /// uncontended release. Returns `false` if nothing has changed.
    ///
    /// # Safety
    ///
    /// After `true`, this reference is neither used nor dropped.
    #[inline(always)]
    pub(crate) unsafe fn release_unseen(&self) -> bool {
        let prepare = |tenure: &TenureData<K>| {
            // Relaxed: the header has acquired what other references did, and none is left.
            if tenure.state.load(Ordering::Relaxed) & !(HAS_NOTES | RENEWED_IN_BACKGROUND)
                != HELD | GRANTED | SHORT
            {
                return None;
            }
            let holder = &*tenure.holder;
            // SAFETY: a tenure with these marks was published with a short lease, by leases that have an index.
            let (short, index) = unsafe {
                tenure.lease.get().short().zip(holder.leases.short.as_ref()).unwrap_unchecked()
            };
            // A lease that has expired counts as an overrun.
            let is_valid =
                short.deadline.load().valid_for(holder.time().now()) > holder.terms.margin;
            // SAFETY: the holder keeps the counters alive until after `finish`, the only use.
            is_valid.then(|| (short.cell, unsafe { &*ptr::from_ref(index.stripes()) }.tally()))
        };
        // SAFETY: by the contract, and the closures capture nothing. Only a thread that has seen a lease promotes
        // it, so the cell is still its own.
        unsafe {
            self.drop_unseen(prepare, |(cell, stripe)| {
                cell.clear();
                stripe.add(Counter::Release, 1);
            })
        }
    }

    /// Ends a valid lease as released with one CAS, if nothing watches it. The caller then calls
    /// [`release_at`](Self::release_at) with the result. `None`: nothing has changed, and it uses [`end`](Self::end).
    #[inline(always)]
    pub(crate) fn end_plainly(&self) -> Option<EndedAt> {
        let state = self.state();
        // The marks from `SHORT` on do not concern the end.
        if state & (SHORT - 1) & !(HAS_NOTES | UNLISTED | RENEWED_IN_BACKGROUND) != HELD | GRANTED {
            return None;
        }
        let (lease, released) = (self.granted_in(state)?, ended(state, Cause::Released).0);
        let (left, at) = match lease.short().filter(|it| it.is_in_index()) {
            Some(short) => {
                let now = self.holder.time().now();
                (short.deadline.load().valid_for(now), Some(now))
            }
            None => (self.holder.keeper().valid_for(lease), None),
        };
        // Release: as in `state`. Relaxed on failure: the caller starts again.
        let end =
            || self.state.compare_exchange(state, released, Ordering::Release, Ordering::Relaxed);
        (left > self.holder.terms.margin && end().is_ok()).then_some(EndedAt(at))
    }

    /// Ends the request or the lease for its holder. The caller releases it. `Err`: it was over before,
    /// and that cause stays.
    pub(crate) fn end(&self, cause: Cause) -> Result<(), Cause> {
        self.end_from(cause, |_| true)
    }

    /// Ends the request, unless it was granted.
    pub(crate) fn end_if_asking(&self, cause: Cause) -> Result<(), Cause> {
        self.end_from(cause, |state| state & PHASE == ASKING)
    }

    /// Ends the request or the lease because its holder is ended, and releases it.
    pub(crate) fn end_for_holder(&self) {
        /// Releases the lease also if the code of a key panics, of which readers of ends are sent a clone.
        struct Release<'a, K: Key>(&'a Tenure<K>);
        impl<K: Key> Drop for Release<'_, K> {
            fn drop(&mut self) {
                if self.0.granted().is_some() {
                    let _settle = Settle(self.0);
                    self.0.release();
                }
            }
        }
        let release = Release(self);
        if self.end(Cause::HolderEnded).is_err() {
            // It was over before, and is released by the thread that ended it.
            mem::forget(release);
        }
    }

    /// Gives back a lease that has ended: step 4. A destructor may call this.
    pub(crate) fn release(&self) {
        panics::in_drop(|| self.release_at(EndedAt(None)));
    }

    /// Like [`release`](Self::release), for a caller that may have read the clock.
    #[inline(always)]
    pub(crate) fn release_at(&self, EndedAt(now): EndedAt) {
        let lease = self.lease();
        match (lease.short(), now) {
            // An expiry that a concurrent check finds after the end would only change a metric.
            (Some(short), Some(now)) if self.try_end_in_index(short, Ending::Released, || now) => {
                self.holder.leases.index().stripes().add(Counter::Release, 1);
            }
            (Some(short), _) if self.release_short(short) => {}
            _ => self.holder.keeper().release(lease),
        }
    }

    /// Releases a short lease in the index. Returns `false` if it is in the table.
    #[inline(never)]
    fn release_short(&self, short: &ShortLease) -> bool {
        let counter = loop {
            if self.end_in_index(short, Ending::Released) {
                if !short.deadline.load().is_expired() {
                    break Counter::Release;
                }
                self.holder.leases.index().stripes().add(Counter::Expiration, 1);
                break Counter::Stale;
            }
            match short.peek() {
                Some(Whereabouts::Table(_)) => return false,
                // As in the table, for a lease that had ended before.
                Some(Whereabouts::Ended(_)) => break Counter::Stale,
                Some(Whereabouts::Index) => {}
                None => self.finish_move(),
            }
        };
        self.holder.leases.index().stripes().add(counter, 1);
        true
    }

    /// Takes a short lease out of the index after its release has panicked. Runs no code of a key.
    ///
    /// Without this, the cell would outlive the roster slot that it points to.
    #[cold]
    pub(crate) fn abandon(&self) {
        let Some(short) = self.lease().short() else { return };
        while !short.has_left() {
            if short.abandon_move() || self.end_in_index(short, Ending::Released) {
                self.holder.leases.index().stripes().add(Counter::Release, 1);
            }
        }
    }

    /// Ends the request or the lease if `may` allows that for its state: steps 1 to 3.
    fn end_from(&self, cause: Cause, may: impl Fn(u64) -> bool) -> Result<(), Cause> {
        let (readers, flags) = (&self.holder.leases.readers, &self.holder.leases.flags);
        let mut sending = 0;
        // 1. Store the cause, unless there is one.
        let end = |state| {
            // A short lease is published before its request marks it.
            let is_reported = state & REPORTS_END != 0 || state & SHORT != 0 && flags.is_watched();
            sending = if is_reported { SENDING } else { 0 };
            (cause_in(state).is_none() && may(state))
                .then(|| dismissed(ended(state, cause).0) | sending)
        };
        // AcqRel, Acquire: as in `state`.
        let done = self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, end);
        if let Ok(state) = done {
            let _sent = (sending | state & AWAITED_BY_READERS != 0).then(|| Sent(self));
            // 2. Wake the futures that wait for the end.
            if state & HAS_CLEANUP != 0 {
                self.clean_up();
            }
            if state & QUEUED != 0 {
                // SAFETY: this thread dismissed it.
                let waker = unsafe { self.leave_queue() };
                // A future that gives up needs no wake-up.
                wake_all(waker.filter(|_| cause != Cause::Released));
            }
            #[cfg(feature = "tracing")]
            if state & (PHASE | PROVISIONAL) == HELD {
                self.trace_loss(ended(state, cause).1);
            }
            // 3. Report the end.
            if sending != 0 {
                if flags.is_recorded() {
                    self.record_end();
                }
                if state & (PHASE | PROVISIONAL) == HELD {
                    let (key, holder) = (self.key.clone(), self.holder.shared_name());
                    let (token, cause) = (self.lease().token(), ended(state, cause).1);
                    readers.send(End { key, holder, token, cause, mode: self.mode() }, flags);
                }
            }
        }
        done.map(drop).map_err(|state| cause_in(state).unwrap_or(cause))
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
}

// ---- accessors --------------------------------------------------------------------------------------

impl<K: Key> Tenure<K> {
    /// Returns the phase and the marks.
    #[inline]
    pub(crate) fn state(&self) -> u64 {
        // Acquire: pairs with `end`. A thread that finds the cause finds what was done before the end.
        self.state.load(Ordering::Acquire)
    }

    /// Returns the lease. `None`: it was not granted yet.
    #[inline]
    pub(crate) fn granted(&self) -> Option<&Grant> {
        self.granted_in(self.state())
    }

    /// Returns the lease, if it was granted by a state that this tenure has had.
    #[inline]
    pub(super) fn granted_in(&self, state: u64) -> Option<&Grant> {
        // SAFETY: it was written before the state that says so.
        (state & GRANTED != 0).then(|| unsafe { self.lease.get() })
    }

    /// Returns the lease. The caller knows that it was granted.
    #[inline]
    pub(crate) fn lease(&self) -> &Grant {
        self.granted().expect("a lease is made of a grant")
    }

    /// Returns the lease, if it is held.
    #[inline]
    pub(crate) fn held(&self) -> Option<&Grant> {
        let state = self.state();
        self.granted_in(state).filter(|_| state & PHASE == HELD)
    }

    /// Returns the lease, if it is held, is not being revoked, and only its work renews it.
    #[inline]
    pub(crate) fn plainly_held(&self) -> Option<&Grant> {
        let state = self.state();
        self.granted_in(state).filter(|_| state & (PHASE | RENEWED_IN_BACKGROUND | REVOKED) == HELD)
    }

    /// Returns why the request or its lease is over, if it is known to be.
    pub(crate) fn cause(&self) -> Option<Cause> {
        cause_in(self.state())
    }

    /// Returns whether the lease was granted in the index of short leases.
    pub(crate) fn is_short(&self) -> bool {
        self.state() & SHORT != 0
    }

    /// Returns where the index has counted the tenure, if it has.
    #[inline]
    pub(crate) fn counted(&self) -> Option<Counted> {
        spot_in(self.state())
    }

    /// Returns whether the request was neither granted nor ended.
    pub(crate) fn is_asking(&self) -> bool {
        self.state() & PHASE == ASKING
    }

    /// Returns whether the tenure counts among the requests and leases of its holder.
    pub(super) fn is_listed(&self) -> bool {
        self.state() & (UNLISTED | SETTLED) == 0
    }

    /// Returns whether the lease is being revoked, or was.
    pub(crate) fn is_revoked(&self) -> bool {
        self.state() & REVOKED != 0
    }

    /// Returns whether something waits for the end of the lease, or is sent it.
    #[inline]
    pub(crate) fn is_reported(&self) -> bool {
        self.state() & (HAS_CLEANUP | REPORTS_END) != 0
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.state() & PROVISIONAL != 0
    }

    pub(crate) fn role(&self) -> Role {
        Role::from_bits((self.state() >> ROLE_SHIFT) as u32)
    }

    /// Returns the kind of a granted lease.
    pub(crate) fn mode(&self) -> Mode {
        match self.role() {
            Role::Permit(_) => Mode::Permit { slot: self.lease().slot().into() },
            Role::Shared(_) => Mode::Shared,
            Role::Exclusive => Mode::Exclusive,
            Role::Plain | Role::PermitGate | Role::SharedGate => Mode::Plain,
        }
    }

    /// Returns the request's id in the table.
    #[inline]
    pub(crate) fn id(&self) -> HolderId {
        self.roster().id(self.index())
    }

    /// Returns the tick at which the lease was granted. `None`: it was not granted, or is over.
    pub(crate) fn began(&self) -> Option<u64> {
        // Relaxed: a figure, on which nothing rests.
        if let Some(began) = self.notes().began.load(Ordering::Relaxed).checked_sub(1) {
            return Some(began);
        }
        let (lease, keeper) = (self.granted()?, self.holder.keeper());
        lease.as_remote().map(|remote| remote.began).or_else(|| {
            let remaining = match keeper.valid_for(lease) {
                0 => keeper.check(lease, 0).ok()?.remaining,
                remaining => remaining,
            };
            Some(
                (self.holder.time().now() + remaining)
                    .saturating_sub(self.holder.terms.granted_ticks),
            )
        })
    }

    pub(crate) fn downgrade(&self) -> WeakTenure<K> {
        let holder = Arc::downgrade(&self.holder);
        WeakTenure { holder, index: self.index(), generation: self.serial() }
    }

    /// Returns the generation of the slot, and makes sure that its next tenure has another one.
    pub(crate) fn serial(&self) -> u64 {
        self.use_notes();
        self.generation()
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

    /// Returns whether the deadline was moved, or was about to be.
    pub(super) fn was_renewed(&self) -> bool {
        // Relaxed: as in `began`.
        self.state() & HAS_NOTES != 0 && self.notes().began.load(Ordering::Relaxed) != 0
    }

    /// Returns the extras, and makes them if there are none.
    #[inline]
    pub(super) fn extras(&self) -> &Lock<Extras> {
        self.notes().extras.get_or_init(|| {
            self.use_notes();
            Lock::new(Extras::default())
        })
    }

    /// Writes a handle of the lease, with the name of its type.
    pub(crate) fn fmt_as(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("holder", &self.holder.name)
            .field("token", &self.granted().map(Grant::token))
            .field("ended", &self.cause())
            .finish_non_exhaustive()
    }
}
