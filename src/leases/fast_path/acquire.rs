//! The request for a plain lease, up to its grant if the key is free. [`start`] picks the index's active level, and
//! [`try_grant`] is the whole uncontended acquire. The rest serves the requests that it leaves [`Unfinished`].
//!
//! ```text
//! start --+--> held
//!         '--> Blocked --+-- retry ----> start
//!                        +-- send -----> published, for the backend to serve
//!                        '-- contention::queue --> queued in the index
//! ```

use core::hint::unreachable_unchecked;
use core::mem::ManuallyDrop;
use core::num::NonZeroUsize;
use core::ptr;

use crate::counters::stripes::Counter;
use crate::key::Key;
use crate::leases::common::deadline::Until;
use crate::leases::common::role::Role;
use crate::leases::index::cell;
use crate::leases::index::key_hash::KeyHash;
use crate::leases::index::lease::{Beginning, IndexedLease};
use crate::leases::index::levels::Access;
use crate::leases::state::grant::{Apart, Grant};
use crate::leases::state::holder::TenureData;
use crate::leases::state::roster::VacantSlot;
use crate::leases::state::tenure::lease_cell::LeaseCell;
use crate::leases::state::tenure::word::{State, Word};
use crate::leases::state::{HolderState, LeasesState, Tenure};
use crate::sync::std_arc::Arc;
use crate::table::engine::first_try::FirstTry;

/// The tick at which the clock of a keyed lock's leases is stopped.
pub(crate) const STOPPED_AT: u64 = 1;

/// How far a request has got without waiting.
pub(crate) enum Started<K: Key> {
    /// It holds a lease that nothing watches.
    Held(Tenure<K>),
    Pending(Unfinished<K>),
}

/// A request that its caller must continue. One that is not plain is always [`Tried`](Self::Tried).
pub(crate) enum Unfinished<K: Key> {
    /// It holds an indexed lease, which the caller must [admit](Tenure::admit_indexed): report it, or take it back.
    Unadmitted(Tenure<K>),
    /// It has got no cell. Its key may be held in the index.
    Blocked(Blocked<K>),
    /// It is published, and its backend was tried once, with this result.
    Tried(Tenure<K>, FirstTry),
}

impl<K: Key> Started<K> {
    /// Converts the result of a backend's [first attempt](Tenure::attempt).
    #[inline(always)]
    pub(crate) fn after(attempt: Result<Tenure<K>, (Tenure<K>, FirstTry)>) -> Self {
        match attempt {
            Ok(held) => Self::Held(held),
            Err((tenure, tried)) => Self::Pending(Unfinished::Tried(tenure, tried)),
        }
    }
}

/// Begins a request for a plain lease, and grants it if the key is free.
///
/// `IS_LOCK` skips what the leases of a [keyed lock](crate::leases::api::keyed_lock) do not need.
#[inline]
pub(crate) fn start<K: Key, const IS_LOCK: bool>(
    holder: Arc<HolderState<K>>,
    key: K,
) -> Started<K> {
    start_inline::<K, IS_LOCK>(holder, key)
}

/// Like [`start`], for the loop of a request for several keys. The compiler inlines `start` only into a sole caller.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn start_inline<K: Key, const IS_LOCK: bool>(
    holder: Arc<HolderState<K>>,
    key: K,
) -> Started<K> {
    let Some(index) = &holder.leases.index else { return send_to_backend(holder, key) };
    match NonZeroUsize::new(index.active()) {
        // SAFETY: every index has the first level.
        None => unsafe { try_grant::<K, IS_LOCK>(holder, key, 0) },
        // SAFETY: the index has published this level.
        Some(level) => unsafe { try_grant_grown::<K, IS_LOCK>(holder, key, level) },
    }
}

/// Holds a second copy of [`try_grant`], for the levels above the first, so that neither has the branches of the other.
///
/// # Safety
///
/// As for [`try_grant`].
#[inline(never)]
unsafe fn try_grant_grown<K: Key, const IS_LOCK: bool>(
    holder: Arc<HolderState<K>>,
    key: K,
    level: NonZeroUsize,
) -> Started<K> {
    // SAFETY: by the contract.
    unsafe { try_grant::<K, IS_LOCK>(holder, key, level.get()) }
}

/// Grants the key on a level of the index, if it is free.
///
/// # Safety
///
/// The holder's leases have an index, and that has the level.
#[cfg_attr(not(debug_assertions), inline(always))]
unsafe fn try_grant<K: Key, const IS_LOCK: bool>(
    mut holder: Arc<HolderState<K>>,
    key: K,
    level: usize,
) -> Started<K> {
    // SAFETY: `holder` keeps its leases alive, and later the tenure does.
    let leases = unsafe { &*Arc::as_ptr(&holder.leases) };
    // With `as_ref().unwrap_unchecked()`, the compiler keeps the check.
    let Some(index) = &leases.index else {
        // SAFETY: by the contract.
        unsafe { unreachable_unchecked() }
    };

    // Hash the key. This is the only code of the user's, and nothing has to be undone if it panics.
    let hash = index.hash(&key);
    let term = holder.terms.granted_ticks;

    // Read the clock while the line is fetched.
    let spot = index.spot(level, hash, !IS_LOCK);
    let mut now = if IS_LOCK { STOPPED_AT } else { holder.time().now_if_granting(term) };
    if !IS_LOCK && !holder.may_grant_at(now) {
        // The first request starts the sweeper. If that was not the obstacle, the table grants or reports the error.
        now = holder.now_after_start();
        if !holder.may_grant_at(now) {
            return send_to_table(ClaimedSlot { slot: holder.claim_slot(), holder }, key, hash);
        }
    }
    let deadline = now + term;

    // 1. Claim a roster slot. Other threads cannot read it yet.
    let slot = holder.claim_slot();

    // 2 and 3. Point a cell to the slot, and check that no other request may have the key.
    let Some((cell, token)) = index.enter(spot, slot.address(), Access::Exclusive) else {
        return continue_without_cell(slot, holder, key, hash, deadline);
    };
    let lease = IndexedLease::new(token, cell, Until::at(deadline), Beginning::Held);
    let lease = LeaseCell::with(Grant::Apart(Apart::Indexed(lease)));

    // No load passes a CAS, so look up now what is needed after it.
    // SAFETY: as for `leases`.
    let owner = unsafe { &*Arc::as_ptr(&holder) };
    let counters = index.stripes().tally();

    // 4. Publish the lease. This CAS is the grant.
    let data = TenureData { holder, key, lease, state: Word::new(State::INDEXED_LEASE) };
    // SAFETY: the slot is of this holder's roster.
    let tenure = match unsafe { slot.publish_unless_vetoed(data) } {
        Ok(tenure) => tenure,
        // A request for the table has found the slot first, and may be granted the key there.
        Err(TenureData { holder, key, .. }) => {
            // SAFETY: the lease was never published, so no other thread clears its cell.
            unsafe { cell.clear() };
            return continue_without_cell(slot, holder, key, hash, deadline);
        }
    };
    if IS_LOCK {
        return Started::Held(tenure);
    }
    counters.add(Counter::Grant, 1);

    // The lease has no timer. A scan reclaims it if it expires.
    index.scan_spot_by(spot, deadline + 1, || owner.terms.granted_ticks);

    // A thread that ended the holder or closed the leases before step 4 could not find this lease, so check for that now.
    if owner.is_ended() || leases.flags.is_watched_or_closed() {
        return Started::Pending(Unfinished::Unadmitted(tenure));
    }
    Started::Held(tenure)
}

/// Publishes a request whose leases have no index, and tries their backend.
#[inline(never)]
fn send_to_backend<K: Key>(holder: Arc<HolderState<K>>, key: K) -> Started<K> {
    Started::after(Tenure::start(holder, key, Role::Plain))
}

/// Continues a request that has got no cell. `slot` is of the holder's roster: a [`ClaimedSlot`] would not stay in registers.
#[inline(always)]
fn continue_without_cell<K: Key>(
    slot: VacantSlot<TenureData<K>>,
    holder: Arc<HolderState<K>>,
    key: K,
    hash: KeyHash,
    deadline: u64,
) -> Started<K> {
    // A thread may sleep with this slot, and a shrinker waits for every claim.
    // SAFETY: the holder keeps its roster alive.
    unsafe { slot.end_claim() };
    // Recomputed, so that the fast path keeps one value fewer in its registers.
    let now = deadline - holder.terms.granted_ticks;
    if !cell::fits(slot.address()) {
        // No cell can point to this slot, so trying again would not help.
        return send_to_table(ClaimedSlot { slot, holder }, key, hash);
    }
    let claim = ClaimedSlot { slot, holder };
    Started::Pending(Unfinished::Blocked(Blocked { claim, key, hash, now }))
}

/// Publishes a request for the table, and tries that unless the key may be in the index.
#[inline(never)]
fn send_to_table<K: Key>(claim: ClaimedSlot<K>, key: K, hash: KeyHash) -> Started<K> {
    // Raise the count, and only then read the cells. A request for a cell does the reverse, so at least one sees the other.
    let leases = &claim.holder.leases;
    let asked = State::PLAIN_REQUEST.with_count(leases.count(hash));
    let has_match = leases.index().matching_cells(hash).next().is_some();

    let tenure = claim.publish(key, LeaseCell::new(), asked);
    if has_match {
        // The backend compares the keys, in `contention::contend`.
        return Started::Pending(Unfinished::Tried(tenure, FirstTry::Skipped));
    }
    Started::after(Tenure::attempt(tenure, asked))
}

/// Repeats the first attempt of a request that its backend has [rejected](FirstTry::Rejected).
pub(crate) fn retry_in_table<K: Key>(tenure: Tenure<K>) -> Started<K> {
    let state = tenure.state();
    if state.is_untouched_request() {
        Started::after(Tenure::attempt(tenure, state))
    } else {
        Started::Pending(Unfinished::Tried(tenure, FirstTry::Skipped))
    }
}

/// A slot of a holder's roster, which is freed unless it is published.
pub(super) struct ClaimedSlot<K: Key> {
    pub(super) slot: VacantSlot<TenureData<K>>,
    pub(super) holder: Arc<HolderState<K>>,
}

impl<K: Key> ClaimedSlot<K> {
    #[inline(always)]
    fn into_parts(self) -> (VacantSlot<TenureData<K>>, Arc<HolderState<K>>) {
        let this = ManuallyDrop::new(self);
        // SAFETY: `this` is not dropped, and each field is read once.
        unsafe { (ptr::read(&this.slot), ptr::read(&this.holder)) }
    }

    #[inline(always)]
    pub(super) fn publish(self, key: K, lease: LeaseCell, state: State) -> Tenure<K> {
        let (slot, holder) = self.into_parts();
        // SAFETY: the slot is of this holder's roster.
        unsafe { slot.publish(TenureData { holder, key, lease, state: Word::new(state) }) }
    }
}

impl<K: Key> Drop for ClaimedSlot<K> {
    fn drop(&mut self) {
        // SAFETY: the slot is of this holder's roster, and is not used again.
        unsafe { self.holder.roster.give_back(&self.slot) };
    }
}

/// A request that has got no cell. It is not published, so no other thread knows it, and it can still start again.
pub(crate) struct Blocked<K: Key> {
    pub(super) claim: ClaimedSlot<K>,
    pub(super) key: K,
    pub(super) hash: KeyHash,
    /// The tick at which it started.
    pub(crate) now: u64,
}

impl<K: Key> Blocked<K> {
    pub(crate) fn leases(&self) -> &LeasesState<K> {
        &self.claim.holder.leases
    }

    /// Returns whether a cell has the key's tag. This is only a hint.
    #[inline]
    pub(super) fn has_match(&self) -> bool {
        self.leases().index().first_match(self.hash).is_some()
    }

    /// Returns whether only the table can serve the request.
    #[inline]
    pub(crate) fn needs_table(&self) -> bool {
        !self.has_match() && !self.leases().index().has_room(self.hash)
    }

    /// Frees the slot, and returns what a new request needs.
    pub(crate) fn into_parts(self) -> (Arc<HolderState<K>>, K) {
        let (slot, holder) = self.claim.into_parts();
        // SAFETY: the slot is of this holder's roster, and is not used again.
        unsafe { holder.roster.give_back(&slot) };
        (holder, self.key)
    }

    /// Starts the request again, as the key may be free by now.
    #[inline(never)]
    pub(crate) fn retry(self) -> Started<K> {
        let (holder, key) = self.into_parts();
        // Also for a lock: `IS_LOCK` only skips steps that a lock does not need.
        start::<K, false>(holder, key)
    }

    /// Publishes the request, which its backend serves from now on.
    pub(crate) fn send(self) -> Started<K> {
        if self.has_match() {
            // Not counted yet, so that it keeps nobody out of the index if it is served there.
            let tenure = self.claim.publish(self.key, LeaseCell::new(), State::PLAIN_REQUEST);
            return Started::Pending(Unfinished::Tried(tenure, FirstTry::Skipped));
        }
        send_to_table(self.claim, self.key, self.hash)
    }
}
