//! A waker cell without a lease, whose word would also order the threads of a model.

use core::task::Waker;

use super::WakerCell;

/// A place for one waker.
#[derive(Default)]
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct WakerCellModel(WakerCell);

impl WakerCellModel {
    /// Stores a clone of a waker. Returns `false` if another thread is taking the former one.
    ///
    /// # Safety
    ///
    /// No other thread calls this meanwhile.
    pub unsafe fn put(&self, waker: &Waker) -> bool {
        // SAFETY: by the contract.
        unsafe { self.0.put(waker) }
    }

    /// Removes the waker, unless another thread is first.
    pub fn take(&self) -> Option<Waker> {
        self.0.take()
    }
}
