//! A distributed reference count for the state of `Leases`, so that a holder per request writes no shared cache line.
//!
//! A holder counts as a reference to its thread's *anchor*, and only the anchor counts as one to the state. The `Leases`
//! handles own the anchors. The state does not, as that would be a cycle.

use core::mem::ManuallyDrop;
use core::ops::Deref;
use core::ptr;

use crossbeam_utils::CachePadded;

use super::leases::LeasesState;
use crate::store::key::Key;
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::sync::thread_number::{self, LANES};

type Anchor<K> = Arc<CachePadded<Arc<LeasesState<K>>>>;

/// What the clones of a `Leases` handle share. The alignment keeps it off the cache line of its reference count.
#[repr(align(64))]
pub(crate) struct Anchors<K: Key> {
    state: Arc<LeasesState<K>>,
    by_lane: [OnceBox<CachePadded<Anchor<K>>>; LANES],
}

/// A reference to the state of some leases, which `O` keeps alive. A clone writes only the count of `O`.
pub(crate) struct Anchored<K: Key, O = CachePadded<Arc<LeasesState<K>>>> {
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

    /// Returns a reference through the calling thread's anchor.
    #[inline(always)]
    pub(crate) fn for_holder(&self) -> Anchored<K> {
        let create = || Arc::new(CachePadded::new(self.owner.state.clone())).into();
        let anchor = self.owner.by_lane[thread_number::lane()].get_or_init(create);
        // SAFETY: an anchor has a reference to the same state.
        unsafe { self.kept_by(Arc::clone(anchor)) }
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
