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

use super::directory::{CACHED_SLOTS_MAX, Rosters};
use super::roster::{Pooled, Roster};
use crate::sync::atomic::{AtomicPtr, Ordering};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::sync::thread_number::{self, LANES};

/// The state behind an anchor.
pub(crate) trait HasRosters {
    type Entry: Pooled + Send + Sync + 'static;

    fn rosters(&self) -> &Rosters<Self::Entry>;
}

pub(super) type SharedRoster<S> = Arc<Roster<<S as HasRosters>::Entry>>;

/// The address in [`Anchor::spare`] once the handles are gone.
const CLOSED: usize = 1;

#[repr(align(64))]
pub(crate) struct Anchor<S: HasRosters> {
    _state: Arc<S>,
    /// Null, [`CLOSED`], or an empty roster from `Arc::into_raw`, which also stands for one reference to this anchor.
    spare: AtomicPtr<Roster<S::Entry>>,
}

/// What the clones of a `Leases` handle share. The alignment keeps it off the cache line of its reference count.
#[repr(align(64))]
pub(crate) struct Anchors<S: HasRosters> {
    state: Arc<S>,
    by_lane: [OnceBox<CachePadded<Arc<Anchor<S>>>>; LANES],
}

/// A reference to the state of some leases, which `O` keeps alive. A clone writes only the count of `O`.
pub(crate) struct Anchored<S: HasRosters, O = Anchor<S>> {
    /// A bitwise copy of the owner's reference, which saves an indirection.
    state: ManuallyDrop<Arc<S>>,
    owner: Arc<O>,
}

impl<S: HasRosters> Anchored<S, Anchors<S>> {
    pub(crate) fn new(state: Arc<S>) -> Self {
        let by_lane = core::array::from_fn(|_| OnceBox::default());
        let owner = Arc::new(Anchors { state, by_lane });
        // SAFETY: the original lives as long as `owner`, and the copy is never dropped.
        Self { state: ManuallyDrop::new(unsafe { ptr::read(&owner.state) }), owner }
    }

    /// Returns a reference through the calling thread's anchor, and an empty roster.
    #[inline(always)]
    pub(super) fn for_holder(&self) -> (Anchored<S>, SharedRoster<S>) {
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
    fn without_spare(&self) -> (Anchored<S>, SharedRoster<S>) {
        let spare = || AtomicPtr::new(ptr::null_mut());
        let create =
            || Arc::new(Anchor { _state: self.owner.state.clone(), spare: spare() }).into();
        let anchor = self.owner.by_lane[thread_number::lane()].get_or_init(create);
        // SAFETY: an anchor has a reference to the same state.
        (unsafe { self.kept_by(Arc::clone(anchor)) }, self.rosters().take())
    }
}

impl<S: HasRosters> Anchored<S> {
    /// Drops the reference of a holder, and takes back its empty roster.
    #[inline(always)]
    pub(in crate::holder) fn give_back(self, roster: SharedRoster<S>) {
        let (this, roster) = (ManuallyDrop::new(self), ManuallyDrop::new(roster));
        let (null, spare) = (ptr::null_mut(), Arc::as_ptr(&roster).cast_mut());
        // Release: the next holder finds the roster as this one left it. Relaxed on failure.
        let keep =
            || this.owner.spare.compare_exchange(null, spare, Ordering::Release, Ordering::Relaxed);
        // After a success, the last handle may free the anchor at any moment.
        if roster.len() > CACHED_SLOTS_MAX || keep().is_err() {
            ManuallyDrop::into_inner(this).rosters().give_back(ManuallyDrop::into_inner(roster));
        }
    }
}

impl<S: HasRosters> Drop for Anchors<S> {
    fn drop(&mut self) {
        for anchor in self.by_lane.iter().filter_map(OnceBox::get) {
            // Acquire: as in `for_holder`.
            let roster = anchor.spare.swap(ptr::without_provenance_mut(CLOSED), Ordering::Acquire);
            if !roster.is_null() {
                // SAFETY: it is a roster with a reference to the anchor, as only this call closes that.
                let (roster, _reference) = unsafe { (Arc::from_raw(roster), ptr::read(&**anchor)) };
                self.state.rosters().give_back(roster);
            }
        }
    }
}

impl<S: HasRosters, O> Anchored<S, O> {
    /// Returns another such reference. It is not `clone`, which callers use to get a plain `Arc`.
    pub(crate) fn share(&self) -> Self {
        // SAFETY: it is the same owner.
        unsafe { self.kept_by(self.owner.clone()) }
    }

    /// # Safety
    ///
    /// `owner` keeps the state alive.
    #[inline(always)]
    unsafe fn kept_by<P>(&self, owner: Arc<P>) -> Anchored<S, P> {
        // SAFETY: by the contract, and the copy is never dropped.
        Anchored { state: unsafe { ptr::read(&self.state) }, owner }
    }
}

impl<S: HasRosters, O> Deref for Anchored<S, O> {
    type Target = Arc<S>;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        &self.state
    }
}
