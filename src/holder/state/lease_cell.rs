//! The cell in which a tenure stores its place in a queue, and later its lease.

use core::mem::{ManuallyDrop, MaybeUninit};

use crate::holder::backend::QueuePlace;
use crate::store::handle::Handle;
use crate::sync::UnsafeCell;

/// Only the request's future writes it. The tenure's [state](super::tenure_state) says what it has, and who may read
/// that.
pub(crate) struct LeaseCell<K>(UnsafeCell<MaybeUninit<Content<K>>>);

#[repr(C)]
union Content<K> {
    place: QueuePlace,
    lease: ManuallyDrop<Handle<K>>,
}

// SAFETY: by the contracts of the methods, it is written before others read it; what is in it may be shared.
unsafe impl<K> Sync for LeaseCell<K> where Handle<K>: Send + Sync {}

impl<K> LeaseCell<K> {
    #[inline(always)]
    pub(super) fn new() -> Self {
        Self(UnsafeCell::new(MaybeUninit::uninit()))
    }

    #[inline(always)]
    pub(super) fn with(lease: Handle<K>) -> Self {
        Self(UnsafeCell::new(MaybeUninit::new(Content { lease: ManuallyDrop::new(lease) })))
    }

    /// Lets `write` store a lease in place.
    ///
    /// # Safety
    ///
    /// No other thread uses the cell.
    #[inline(always)]
    pub(super) unsafe fn write<R>(
        &self,
        write: impl FnOnce(&mut MaybeUninit<Handle<K>>) -> R,
    ) -> R {
        // SAFETY: by the contract. Both fields of the union begin at the start of the cell.
        self.0.with_mut(|cell| write(unsafe { &mut *cell.cast() }))
    }

    /// # Safety
    ///
    /// A lease was written before, and nothing is written after it.
    #[inline(always)]
    pub(super) unsafe fn get(&self) -> &Handle<K> {
        // SAFETY: by the contract.
        self.0.with(|cell| unsafe { &*(*cell).assume_init_ref().lease })
    }

    /// # Safety
    ///
    /// No other thread uses the cell.
    pub(super) unsafe fn set_place(&self, place: QueuePlace) {
        // SAFETY: by the contract.
        self.0.with_mut(|cell| unsafe { cell.write(MaybeUninit::new(Content { place })) });
    }

    /// # Safety
    ///
    /// A place was written last, and no thread writes meanwhile.
    pub(super) unsafe fn place(&self) -> QueuePlace {
        // SAFETY: by the contract.
        self.0.with(|cell| unsafe { (*cell).assume_init_ref().place })
    }
}
