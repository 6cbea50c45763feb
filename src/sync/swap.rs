//! An `Arc` that threads load without a lock, and without writing its reference count. Neither a load nor a store waits.
//!
//! A store visits each thread that has used `arc_swap`, and counts the references that those still have.
//!
//! The model checkers cannot see that crate's atomics, so a model has a lock in its place.

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
pub(crate) use arc_swap::{ArcSwapOption, Guard};
#[cfg(any(leasehold_loom, leasehold_shuttle))]
pub(crate) use modelled::{ArcSwapOption, Guard};

#[cfg(any(leasehold_loom, leasehold_shuttle))]
mod modelled {
    use crate::sync::Lock;
    use crate::sync::std_arc::Arc;

    pub(crate) type Guard<T> = T;

    pub(crate) struct ArcSwapOption<T>(Lock<Option<Arc<T>>>);

    impl<T> ArcSwapOption<T> {
        pub(crate) fn empty() -> Self {
            Self(Lock::new(None))
        }

        pub(crate) fn load(&self) -> Guard<Option<Arc<T>>> {
            self.0.lock().clone()
        }

        pub(crate) fn store(&self, value: Option<Arc<T>>) {
            *self.0.lock() = value;
        }
    }
}
