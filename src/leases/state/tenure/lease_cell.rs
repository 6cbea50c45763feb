//! The cell in which a tenure stores its place in a queue, and later its lease.

use core::hint::unreachable_unchecked;
use core::mem::{ManuallyDrop, MaybeUninit};
use core::ptr;

use crate::leases::common::deadline::Deadline;
use crate::leases::index::lease::IndexedLease;
use crate::leases::state::grant::{Apart, Grant};
use crate::sync::UnsafeCell;
use crate::sync::std_arc::Arc;
use crate::wait_queue::Place;

/// Only the request's future writes it. The tenure's [state](super::word) says what it has, and who may read
/// that.
pub(crate) struct LeaseCell(UnsafeCell<MaybeUninit<Content>>);

#[repr(C)]
union Content {
    place: Place,
    lease: ManuallyDrop<Grant>,
}

// SAFETY: by the contracts of the methods, it is written before others read it; what is in it may be shared.
unsafe impl Sync for LeaseCell {}

impl LeaseCell {
    #[inline(always)]
    pub(in crate::leases) fn new() -> Self {
        Self(UnsafeCell::new(MaybeUninit::uninit()))
    }

    #[inline(always)]
    pub(in crate::leases) fn with(lease: Grant) -> Self {
        Self(UnsafeCell::new(MaybeUninit::new(Content { lease: ManuallyDrop::new(lease) })))
    }

    #[inline(always)]
    pub(in crate::leases) fn waiting_at(place: Place) -> Self {
        Self(UnsafeCell::new(MaybeUninit::new(Content { place })))
    }

    /// Lets `write` store a lease in place.
    ///
    /// # Safety
    ///
    /// No other thread uses the cell.
    #[inline(always)]
    pub(in crate::leases) unsafe fn write<R>(
        &self,
        write: impl FnOnce(&mut MaybeUninit<Grant>) -> R,
    ) -> R {
        // SAFETY: by the contract. Both fields of the union begin at the start of the cell.
        self.0.with_mut(|cell| write(unsafe { &mut *cell.cast() }))
    }

    /// # Safety
    ///
    /// A lease was written before, and nothing is written after it.
    #[inline(always)]
    pub(in crate::leases) unsafe fn get(&self) -> &Grant {
        // SAFETY: by the contract.
        self.0.with(|cell| unsafe { &*(*cell).assume_init_ref().lease })
    }

    /// Like [`get`](Self::get), but does not read the kind of the lease, which may be on another cache line.
    ///
    /// # Safety
    ///
    /// An indexed lease was written before, and nothing is written after it.
    #[inline(always)]
    pub(in crate::leases) unsafe fn indexed(&self) -> &IndexedLease {
        // SAFETY: by the contract.
        unsafe {
            let Grant::Apart(Apart::Indexed(lease)) = self.get() else { unreachable_unchecked() };
            lease
        }
    }

    /// Takes what the lease owns: the deadline of a remote grant. Nothing else drops it.
    ///
    /// # Safety
    ///
    /// A lease was written before. This is called once, and the lease is not used after the result is dropped.
    #[inline(always)]
    pub(super) unsafe fn take_owned(&self) -> Option<Arc<Deadline>> {
        // SAFETY: by the contract.
        unsafe { self.get().as_remote().map(|remote| ptr::read(&raw const remote.deadline)) }
    }

    /// # Safety
    ///
    /// No other thread uses the cell.
    pub(super) unsafe fn set_place(&self, place: Place) {
        // SAFETY: by the contract.
        self.0.with_mut(|cell| unsafe { cell.write(MaybeUninit::new(Content { place })) });
    }

    /// # Safety
    ///
    /// A place was written last, and no thread writes meanwhile.
    pub(in crate::leases) unsafe fn place(&self) -> Place {
        // SAFETY: by the contract.
        self.0.with(|cell| unsafe { (*cell).assume_init_ref().place })
    }
}
