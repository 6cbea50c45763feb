//! An `Arc` that threads load without a lock, and without writing its reference count. Neither a load nor a store waits.
//!
//! A store counts the references that readers still have. For that it scans one node per thread, up to the most threads that
//! have used `arc_swap` at one time.
//!
//! Two kinds of build have a lock in its place:
//!
//! - Models, as the checkers cannot see that crate's atomics.
//! - 32-bit targets. There `arc_swap` 1.9.5 panics in a thread's 2^30th slow load, and all loads are slow while the thread
//!   keeps eight guards.

cfg_select! {
    any(leasehold_loom, leasehold_shuttle, not(target_pointer_width = "64")) => {
        use crate::sync::Lock;
        use crate::sync::std_arc::Arc;

        pub(crate) type Guard<T> = T;

        pub(crate) struct ArcSwapOption<T>(Lock<Option<Arc<T>>>);

        impl<T> ArcSwapOption<T> {
            pub(crate) fn new(value: Option<Arc<T>>) -> Self {
                Self(Lock::new(value))
            }

            pub(crate) fn load(&self) -> Guard<Option<Arc<T>>> {
                self.0.lock().clone()
            }

            pub(crate) fn store(&self, value: Option<Arc<T>>) {
                *self.0.lock() = value;
            }
        }
    }
    _ => {
        pub(crate) use arc_swap::{ArcSwapOption, Guard};
    }
}
