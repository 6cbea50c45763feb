//! A distributed reference count for the state of `Leases`, so that a holder per request writes no shared cache line.
//!
//! A holder counts as a reference to its thread's *anchor*, and only the anchor counts as one to the state. The `Leases`
//! handles own the anchors. The state does not, as that would be a cycle.
//!
//! A holder that is dropped leaves its roster in the anchor together with its reference, and the thread's next holder takes
//! both. That replaces four read-modify-writes by one. It is a cycle too, which the last handle breaks.

use core::mem::ManuallyDrop;
use core::ops::Deref;
use core::ptr;

use crossbeam_utils::CachePadded;

use super::directory::CACHED_SLOTS_MAX;
use super::leases::LeasesState;
use super::roster::Roster;
use super::tenure::TenureData;
use crate::store::key::Key;
use crate::sync::atomic::{AtomicPtr, Ordering};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::sync::thread_number::{self, LANES};

pub(super) type SharedRoster<K> = Arc<Roster<TenureData<K>>>;

/// The address in [`Anchor::spare`] once the handles are gone.
const CLOSED: usize = 1;

#[repr(align(64))]
pub(crate) struct Anchor<K: Key> {
    _state: Arc<LeasesState<K>>,
    /// Null, [`CLOSED`], or an empty roster from `Arc::into_raw`, which also stands for one reference to this anchor.
    spare: AtomicPtr<Roster<TenureData<K>>>,
}

/// What the clones of a `Leases` handle share. The alignment keeps it off the cache line of its reference count.
#[repr(align(64))]
pub(crate) struct Anchors<K: Key> {
    state: Arc<LeasesState<K>>,
    by_lane: [OnceBox<CachePadded<Arc<Anchor<K>>>>; LANES],
}

/// A reference to the state of some leases, which `O` keeps alive. A clone writes only the count of `O`.
pub(crate) struct Anchored<K: Key, O = Anchor<K>> {
    /// A bitwise copy of the owner's reference, which saves an indirection.
    state: ManuallyDrop<Arc<LeasesState<K>>>,
    owner: Arc<O>,
}

impl<K: Key> Anchored<K, Anchors<K>> {
    pub(crate) fn new(state: Arc<LeasesState<K>>) -> Self {
        let by_lane = core::array::from_fn(|_| OnceBox::default());
        let owner = Arc::new(Anchors { state, by_lane });
        // SAFETY: the original lives as long as `owner`, and the copy is never dropped.
        Self { state: ManuallyDrop::new(unsafe { ptr::read(&owner.state) }), owner }
    }

    /// Returns a reference through the calling thread's anchor, and an empty roster.
    #[inline(always)]
    pub(super) fn for_holder(&self) -> (Anchored<K>, SharedRoster<K>) {
        // Only the thread whose number is the lane's takes the spare, and others only fill a null. So it needs no swap.
        let own = self.owner.by_lane.get(thread_number::number()).and_then(OnceBox::get);
        // Acquire: pairs with the CAS in `give_back`.
        let spare = own.map(|anchor| (&**anchor, anchor.spare.load(Ordering::Acquire)));
        let Some((anchor, roster)) = spare.filter(|(_, roster)| !roster.is_null()) else {
            return self.without_spare();
        };
        // Relaxed: a null publishes nothing.
        anchor.spare.store(ptr::null_mut(), Ordering::Relaxed);
        // SAFETY: `self` keeps the anchor open, so this is a roster with a reference to the anchor, whose state is ours.
        unsafe { (self.kept_by(ptr::read(anchor)), Arc::from_raw(roster)) }
    }

    #[inline(never)]
    fn without_spare(&self) -> (Anchored<K>, SharedRoster<K>) {
        let spare = || AtomicPtr::new(ptr::null_mut());
        let create =
            || Arc::new(Anchor { _state: self.owner.state.clone(), spare: spare() }).into();
        let anchor = self.owner.by_lane[thread_number::lane()].get_or_init(create);
        // SAFETY: an anchor has a reference to the same state.
        (unsafe { self.kept_by(Arc::clone(anchor)) }, self.rosters.take())
    }
}

impl<K: Key> Anchored<K> {
    /// Drops the reference of a holder, and takes back its empty roster.
    #[inline(always)]
    pub(super) fn give_back(self, roster: SharedRoster<K>) {
        let (this, roster) = (ManuallyDrop::new(self), ManuallyDrop::new(roster));
        let (null, spare) = (ptr::null_mut(), Arc::as_ptr(&roster).cast_mut());
        // Release: the next holder finds the roster as this one left it. Relaxed on failure.
        let keep =
            || this.owner.spare.compare_exchange(null, spare, Ordering::Release, Ordering::Relaxed);
        // After a success, the last handle may free the anchor at any moment.
        if roster.len() > CACHED_SLOTS_MAX || keep().is_err() {
            ManuallyDrop::into_inner(this).rosters.give_back(ManuallyDrop::into_inner(roster));
        }
    }
}

impl<K: Key> Drop for Anchors<K> {
    fn drop(&mut self) {
        for anchor in self.by_lane.iter().filter_map(OnceBox::get) {
            // Acquire: as in `for_holder`.
            let roster = anchor.spare.swap(ptr::without_provenance_mut(CLOSED), Ordering::Acquire);
            if !roster.is_null() {
                // SAFETY: it is a roster with a reference to the anchor, as only this call closes that.
                let (roster, _reference) = unsafe { (Arc::from_raw(roster), ptr::read(&**anchor)) };
                self.state.rosters.give_back(roster);
            }
        }
    }
}

impl<K: Key, O> Anchored<K, O> {
    /// Returns another such reference. It is not `clone`, which callers use to get a plain `Arc`.
    pub(crate) fn share(&self) -> Self {
        // SAFETY: it is the same owner.
        unsafe { self.kept_by(self.owner.clone()) }
    }

    /// # Safety
    ///
    /// `owner` keeps the state alive.
    #[inline(always)]
    unsafe fn kept_by<P>(&self, owner: Arc<P>) -> Anchored<K, P> {
        // SAFETY: by the contract, and the copy is never dropped.
        Anchored { state: unsafe { ptr::read(&self.state) }, owner }
    }
}

impl<K: Key, O> Deref for Anchored<K, O> {
    type Target = Arc<LeasesState<K>>;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        &self.state
    }
}
