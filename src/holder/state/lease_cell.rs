//! A cell that is written once, when a request is granted its lease.

use core::mem::MaybeUninit;

use crate::store::handle::Handle;
use crate::sync::UnsafeCell;

/// The lease of a request. The request's future writes it once, and all threads that share it read it. A reader knows
/// from the [state](super::tenure_state) that it was written, so this is faster than a `OnceLock`.
pub(crate) struct LeaseCell<K>(UnsafeCell<MaybeUninit<Handle<K>>>);

// SAFETY: by the contracts of `set` and `get`, it is written before others read it; what is in it may be shared.
unsafe impl<K> Sync for LeaseCell<K> where Handle<K>: Send + Sync {}

impl<K> LeaseCell<K> {
    pub(crate) fn new() -> Self {
        Self(UnsafeCell::new(MaybeUninit::uninit()))
    }

    pub(crate) fn with(lease: Handle<K>) -> Self {
        Self(UnsafeCell::new(MaybeUninit::new(lease)))
    }

    /// Writes the lease, and returns it.
    ///
    /// # Safety
    ///
    /// It was not written before, and no thread reads it until it learns, by an acquiring read, that this is done.
    pub(crate) unsafe fn set(&self, lease: Handle<K>) -> &Handle<K> {
        // SAFETY: by the contract, this thread alone uses the cell.
        self.0.with_mut(|cell| unsafe { (*cell).write(lease) })
    }

    /// Returns the lease.
    ///
    /// # Safety
    ///
    /// It was written before.
    #[inline(always)]
    pub(crate) unsafe fn get(&self) -> &Handle<K> {
        // SAFETY: by the contract. It is not written again.
        self.0.with(|cell| unsafe { (*cell).assume_init_ref() })
    }
}
