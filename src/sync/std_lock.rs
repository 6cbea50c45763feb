//! The mutex of `std`, without poisoning. Models do not see it.
//!
//! Unlike that of `parking_lot`, it has no process-wide table of sleeping threads, which a forked child would inherit.

use std::sync::Mutex;
pub(crate) use std::sync::{Condvar, MutexGuard, PoisonError};

#[derive(Default)]
pub(crate) struct StdMutex<T>(Mutex<T>);

impl<T> StdMutex<T> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
