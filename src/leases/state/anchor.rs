//! A distributed reference count for the state of `Leases`, so that a holder per request writes no shared cache line.
//!
//! A holder counts as a reference to its thread's *anchor*, and only the anchor counts as one to the state. The `Leases`
//! handles own the anchors. The state does not, as that would be a cycle.
//!
//! The last reference to a holder can stay in its anchor as the *spare*, which the thread's next holder reuses with its
//! allocation and its roster. An anchor with a spare keeps itself alive, so the last handle removes the spare and closes the
//! anchor.

use core::mem::ManuallyDrop;
use core::ops::Deref;
use core::ptr::{self, NonNull};

use crossbeam_utils::CachePadded;

use crate::sync::atomic::{AtomicPtr, Ordering};
use crate::sync::per_thread::PerThread;
use crate::sync::std_arc::Arc;

/// The state behind an anchor.
pub(crate) trait HasHolders: Sized {
    type Holder;

    /// Returns the reference that a holder has to the state.
    fn reference(holder: &Self::Holder) -> &Anchored<Self>;
}

/// The address in [`Anchor::spare`] once the handles are gone.
const CLOSED: usize = 1;

#[repr(align(64))]
pub(crate) struct Anchor<S: HasHolders> {
    _state: Arc<S>,
    /// Null, [`CLOSED`], or the only reference to a holder, from `Arc::into_raw`.
    spare: AtomicPtr<S::Holder>,
}

/// What the clones of a `Leases` handle share. The alignment keeps it off the cache line of its reference count.
#[repr(align(64))]
pub(crate) struct Anchors<S: HasHolders> {
    state: Arc<S>,
    by_thread: PerThread<CachePadded<Arc<Anchor<S>>>>,
}

/// A reference to the state of some leases, which `O` keeps alive. A clone writes only the count of `O`.
pub(crate) struct Anchored<S: HasHolders, O = Anchor<S>> {
    /// A bitwise copy of the owner's reference, which saves an indirection.
    state: ManuallyDrop<Arc<S>>,
    owner: Arc<O>,
}

impl<S: HasHolders> Anchored<S, Anchors<S>> {
    pub(crate) fn new(state: Arc<S>) -> Self {
        let owner = Arc::new(Anchors { state, by_thread: PerThread::new() });
        // SAFETY: the original lives as long as `owner`, and the copy is never dropped.
        Self { state: ManuallyDrop::new(unsafe { ptr::read(&owner.state) }), owner }
    }

    /// Returns a reference through the calling thread's anchor.
    pub(super) fn for_holder(&self) -> Anchored<S> {
        let create = |spare| {
            let spare = AtomicPtr::new(ptr::without_provenance_mut(spare));
            Arc::new(Anchor { _state: self.owner.state.clone(), spare })
        };
        let anchor = match self.owner.by_thread.get_or_create_with(|| create(0).into()) {
            Some(anchor) => Arc::clone(anchor),
            // The thread is ending. No handle knows this anchor, so it must never keep a spare.
            None => create(CLOSED),
        };
        // SAFETY: an anchor has a reference to the same state.
        unsafe { self.kept_by(anchor) }
    }

    /// Takes the spare of the calling thread's anchor. Nothing else refers to it.
    #[inline(always)]
    pub(super) fn take_spare(&self) -> Option<Arc<S::Holder>> {
        // A load and a store suffice: only the anchor's thread takes the spare, and other threads only replace a null.
        let anchor = self.owner.by_thread.get()?;
        // Acquire: pairs with the CAS in `give_back`.
        let holder = NonNull::new(anchor.spare.load(Ordering::Acquire))?;
        // Relaxed: a null publishes nothing.
        anchor.spare.store(ptr::null_mut(), Ordering::Relaxed);
        // SAFETY: `self` keeps the anchor open, so this is a holder.
        Some(unsafe { Arc::from_raw(holder.as_ptr()) })
    }
}

impl<S: HasHolders> Anchored<S> {
    /// Makes a holder the spare of its anchor, or drops it if that has one or is closed.
    ///
    /// # Safety
    ///
    /// No other `Arc` or `Weak` refers to the holder.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) unsafe fn give_back(holder: Arc<S::Holder>) {
        let (null, holder) = (ptr::null_mut(), Arc::into_raw(holder));
        // SAFETY: the holder keeps its anchor alive. After a successful CAS, the last handle may free both at any moment.
        let spare = unsafe { &S::reference(&*holder).owner.spare };
        // Release: the next user finds the holder as this one left it. Relaxed on failure.
        if spare
            .compare_exchange(null, holder.cast_mut(), Ordering::Release, Ordering::Relaxed)
            .is_err()
        {
            // SAFETY: the reference is still this thread's.
            drop(unsafe { Arc::from_raw(holder) });
        }
    }
}

impl<S: HasHolders> Drop for Anchors<S> {
    fn drop(&mut self) {
        self.by_thread.for_each(|anchor| {
            // Acquire: pairs with the CAS in `give_back`, which stands for the drop of a reference.
            let holder = anchor.spare.swap(ptr::without_provenance_mut(CLOSED), Ordering::Acquire);
            if !holder.is_null() {
                // SAFETY: only this call stores `CLOSED`, so it is a holder.
                drop(unsafe { Arc::from_raw(holder) });
            }
        });
    }
}

impl<S: HasHolders, O> Anchored<S, O> {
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

impl<S: HasHolders, O> Deref for Anchored<S, O> {
    type Target = Arc<S>;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        &self.state
    }
}
