//! A guard that hands its lock to a blocked thread. A loop that unlocks and locks at once would keep that thread out.

use core::ops::{Deref, DerefMut};

use super::LockGuard;

const HELD: &str = "only the destructor takes the guard";

/// Unlocks fairly when it is dropped, except in models, whose locks have no such method.
pub(crate) struct Fair<'a, T>(Option<LockGuard<'a, T>>);

impl<'a, T> Fair<'a, T> {
    pub(crate) fn new(guard: LockGuard<'a, T>) -> Self {
        Self(Some(guard))
    }
}

impl<T> Deref for Fair<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect(HELD)
    }
}

impl<T> DerefMut for Fair<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect(HELD)
    }
}

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
impl<T> Drop for Fair<'_, T> {
    fn drop(&mut self) {
        LockGuard::unlock_fair(self.0.take().expect(HELD));
    }
}
