//! The fast path of a `KeyedRwLock`: a request takes a cell of the index, and uses the permit table only if it cannot.
//! It relies on the lock's [private leases](crate::holder::api::keyed_lock), which have an index but no plain leases.

use super::buckets::{Counted, ShortIndex, Spot};
use super::short_lock::ShortLock;
use crate::engine::first_try::FirstTry;
use crate::holder::common::role::Role;
use crate::holder::state::grant::{Apart, Grant};
use crate::holder::state::holder::TenureData;
use crate::holder::state::roster::Vacancy;
use crate::holder::state::tenure::lease_cell::LeaseCell;
use crate::holder::state::tenure::marks::{GRANTED, HELD, PHASE, asking, counted};
use crate::holder::state::{HolderState, LeasesState, Tenure};
use crate::store::key::Key;
use crate::sync::atomic::AtomicU64;
use crate::sync::std_arc::Arc;

impl<K: Key> Tenure<K> {
    /// Like [`start`](Self::start), for a reader or writer of a lock. The steps are those of
    /// [`start_plain`](Self::start_plain).
    #[inline(always)]
    pub(crate) fn start_lock(
        mut holder: Arc<HolderState<K>>,
        key: K,
        role: Role,
    ) -> Result<Self, (Self, FirstTry)> {
        // SAFETY: `holder` keeps its leases alive, and later the tenure does.
        let index = unsafe { &*Arc::as_ptr(&holder.leases) }.index();
        let (spot, reads) = (index.spot(&key), role != Role::Exclusive);
        index.prefetch(spot);
        let vacancy = holder.vacancy();
        let Some((cell, token)) = index.enter(spot, vacancy.address(), reads) else {
            return Self::start_in_pool(vacancy, holder, key, (spot, role));
        };
        let lease = LeaseCell::with(Grant::Apart(Apart::Lock(ShortLock::new(token, cell, reads))));
        let state = AtomicU64::new(asking(role) & !PHASE | HELD | GRANTED);
        // SAFETY: the slot is of this holder's roster.
        match unsafe { vacancy.publish_unless_vetoed(TenureData { holder, key, lease, state }) } {
            Ok(tenure) => Ok(tenure),
            Err(TenureData { holder, key, .. }) => {
                // SAFETY: the lock was never published, so no other thread clears its cell.
                unsafe { cell.clear() };
                Self::start_in_pool(vacancy, holder, key, (spot, role))
            }
        }
    }

    /// Continues a request in the permit table. Its count keeps later requests out of the index, so none passes it.
    #[inline(never)]
    fn start_in_pool(
        vacancy: Vacancy<TenureData<K>>,
        holder: Arc<HolderState<K>>,
        key: K,
        (spot, role): (Spot, Role),
    ) -> Result<Self, (Self, FirstTry)> {
        let asked = asking(role) | counted(holder.leases.index().count(spot));
        let (lease, state) = (LeaseCell::new(), AtomicU64::new(asked));
        // SAFETY: the slot is of this holder's roster.
        Self::attempt(unsafe { vacancy.publish(TenureData { holder, key, lease, state }) }, asked)
    }

    /// Returns the locks in the index that conflict with this counted request, and vetoes those that are not published yet.
    /// The count keeps new ones out, so no conflicting lock is missed.
    pub(crate) fn conflicting(&self, spot: Spot) -> impl Iterator<Item = Self> {
        let (leases, reads) = (&self.holder.leases, self.role() != Role::Exclusive);
        // SAFETY: the cells are of this index.
        let cells =
            leases.index().rivals(spot).filter(move |it| !reads || unsafe { it.excludes() });
        let occupants = cells.filter_map(|cell| Some(leases.occupant(cell, true)?.tenure));
        occupants.filter(|it| it.key == self.key)
    }
}

impl<K: Key> LeasesState<K> {
    /// Returns whether a key has a reader or a writer.
    pub(crate) fn is_rw_locked(&self, key: &K) -> bool {
        struct Count<'a>(&'a ShortIndex, Counted);
        impl Drop for Count<'_> {
            fn drop(&mut self) {
                self.0.uncount(self.1);
            }
        }
        let spot = self.index().spot(key);
        // The count keeps new readers out of the index. Otherwise a new reader could take the cell that was checked first
        // while the old one leaves the other, and a key that was locked all along would look free.
        let _count = Count(self.index(), self.index().count(spot));
        self.rival(key, spot, true).is_some()
            || self.permits.get().is_some_and(|permits| permits.backend.is_held(self, key))
    }
}
