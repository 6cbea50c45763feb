//! The uncontended acquire and release of a plain lease: [`Tenure::start_plain`] and [`Tenure::release_unseen`].
//!
//! The lease stays in its holder's roster, and a cell of the index points to it. A request that gets no cell continues in
//! [`contention`](super::contention).

use core::ptr;

use super::buckets::{ShortIndex, Spot};
use super::contention::Blocked;
use super::short_lease::{Ending, ShortLease, Whereabouts};
use crate::engine::first_try::FirstTry;
use crate::holder::common::error::AcquireError;
use crate::holder::common::role::Role;
use crate::holder::state::grant::{Apart, Grant};
use crate::holder::state::holder::TenureData;
use crate::holder::state::roster::Vacancy;
use crate::holder::state::tenure::lease_cell::LeaseCell;
use crate::holder::state::tenure::marks::{
    ASKING, COUNTED, GRANTED, HAS_NOTES, HELD, INHERITED, PROVISIONAL, RENEWED_IN_BACKGROUND,
    SHORT, cause_in, counted,
};
use crate::holder::state::{HolderState, Tenure};
use crate::store::key::Key;
use crate::store::stripes::Counter;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;

/// The tick at which the clock of a keyed lock's leases is stopped.
pub(crate) const STOPPED_AT: u64 = 1;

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

// ---- the grant --------------------------------------------------------------------------------------

impl<K: Key> Tenure<K> {
    /// Begins a request for a plain lease. This is the whole uncontended acquire. `Ok` is a held lease that nothing watches.
    ///
    /// `IS_LOCK` skips what the leases of a [keyed lock](crate::holder::api::keyed_lock) do not need.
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
        let mut now = if IS_LOCK { STOPPED_AT } else { holder.time().now_if_granting(term) };
        if !IS_LOCK && !holder.may_grant_at(now) {
            now = holder.now_after_start();
            if !holder.may_grant_at(now) {
                return Self::start_in_table(holder.vacancy(), holder, key, spot);
            }
        }
        // Steps 1 to 3 of `docs/internals/short-leases.md`: claim a roster slot, and enter its address into the index.
        let (deadline, vacancy) = (now + term, holder.vacancy());
        let Some((cell, token)) = index.enter(spot, vacancy.address(), false) else {
            return Self::start_blocked(vacancy, holder, key, (spot, deadline));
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
                return Self::start_blocked(vacancy, holder, key, (spot, deadline));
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
        (spot, deadline): (Spot, u64),
    ) -> Result<Self, Start<K>> {
        // Recomputed, so that the fast path keeps one value fewer in its registers.
        let now = deadline - holder.terms.granted_ticks;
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

// ---- the release ------------------------------------------------------------------------------------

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

    /// Like [`release_unseen`](Self::release_unseen), for the guard of a keyed lock. A thread must look a guard up
    /// before it can adopt it, promote it or queue behind it, so an unseen guard has only its cell to clear.
    ///
    /// # Safety
    ///
    /// The tenure was granted. After `true`, this reference is neither used nor dropped.
    #[inline(always)]
    pub(crate) unsafe fn unlock_unseen(&self) -> bool {
        // SAFETY: by the contract.
        let cell = |tenure: &TenureData<K>| match unsafe { tenure.lease.get() } {
            Grant::Apart(Apart::Lock(lock)) => Some(lock.cell),
            Grant::Apart(Apart::Short(short)) => {
                // Relaxed: as in `release_unseen`.
                (tenure.state.load(Ordering::Relaxed) & INHERITED == 0).then_some(short.cell)
            }
            _ => None,
        };
        // SAFETY: by the contract, and the closures capture nothing.
        unsafe { self.drop_unseen(cell, |cell| cell.clear()) }
    }

    /// Releases a short lease in the index. Returns `false` if it is in the table.
    #[inline(never)]
    pub(in crate::holder) fn release_short(&self, short: &ShortLease) -> bool {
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
}

// ---- from the index to the table --------------------------------------------------------------------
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
