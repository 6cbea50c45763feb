//! A scope guard, for a step that must be taken even if the user's code panics.

use core::mem;

/// Calls a closure when it is dropped.
#[must_use = "the closure runs at once unless the guard is bound to a name"]
pub(crate) struct OnDrop<F: FnMut()>(pub(crate) F);

impl<F: FnMut()> OnDrop<F> {
    /// Disarms the guard. The closure is leaked, so it must own nothing.
    #[inline(always)]
    pub(crate) fn cancel(self) {
        const { assert!(!mem::needs_drop::<F>()) };
        mem::forget(self);
    }
}

impl<F: FnMut()> Drop for OnDrop<F> {
    #[inline]
    fn drop(&mut self) {
        self.0();
    }
}
