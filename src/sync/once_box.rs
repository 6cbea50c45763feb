//! A box that is set at most once, without blocking.

use core::marker::PhantomData;
use core::ptr;

use crate::sync::atomic::{AtomicPtr, Ordering};

/// Like `OnceLock<Box<T>>`, but one word large and lock-free: racing threads each build a value, and the first CAS
/// wins. Outside of models, zeroed memory is an empty box.
///
/// The pointer is untyped, so that its atomic operations are compiled once. The marker makes the box own a `T`, and
/// keeps it invariant.
pub(crate) struct OnceBox<T>(AtomicPtr<()>, Owns<T>);

type Owns<T> = PhantomData<(Box<T>, fn(T))>;

// SAFETY: any thread may set the value, read it, or drop it.
unsafe impl<T: Send + Sync> Sync for OnceBox<T> {}

impl<T> Default for OnceBox<T> {
    #[inline]
    fn default() -> Self {
        Self(AtomicPtr::new(ptr::null_mut()), PhantomData)
    }
}

impl<T> OnceBox<T> {
    /// Returns an empty box for a `static`. Unlike a `OnceLock`, it cannot hang a process that is forked while it is set.
    #[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
    pub(crate) const fn new() -> Self {
        Self(AtomicPtr::new(ptr::null_mut()), PhantomData)
    }

    #[inline]
    pub(crate) fn get(&self) -> Option<&T> {
        // Acquire: pairs with the CAS in `init`.
        let value = self.0.load(Ordering::Acquire);
        // SAFETY: it is null, or a box that lives until `take`.
        unsafe { value.cast::<T>().as_ref() }
    }

    /// Returns whether the box has a value. Unlike [`get`](Self::get), it is never stale in a model.
    #[cfg(feature = "leases")]
    #[inline]
    pub(crate) fn is_set(&mut self) -> bool {
        cfg_select! {
            leasehold_loom => !self.0.latest().is_null(),
            _ => self.get().is_some(),
        }
    }

    #[inline]
    pub(crate) fn get_or_init(&self, make: impl FnOnce() -> T) -> &T {
        match self.get() {
            Some(value) => value,
            None => self.init(|| Box::new(make())),
        }
    }

    /// Like [`get_or_init`](Self::get_or_init), for a value that is too large to be built on the stack.
    #[cfg(feature = "leases")]
    #[inline]
    pub(crate) fn get_or_init_boxed(&self, make: impl FnOnce() -> Box<T>) -> &T {
        match self.get() {
            Some(value) => value,
            None => self.init(make),
        }
    }

    #[cold]
    fn init(&self, make: impl FnOnce() -> Box<T>) -> &T {
        let new = Box::into_raw(make());
        // Release, Acquire: the winner publishes its value, and the loser reads it.
        match self.0.compare_exchange(
            ptr::null_mut(),
            new.cast(),
            Ordering::Release,
            Ordering::Acquire,
        ) {
            // SAFETY: as in `get`.
            Ok(_) => unsafe { &*new },
            // SAFETY: `new` was never shared, and `winner` lives as in `get`.
            Err(winner) => unsafe {
                drop(Box::from_raw(new));
                &*winner.cast()
            },
        }
    }

    /// Empties the box.
    ///
    /// # Safety
    ///
    /// The caller has exclusive access, and no reference to the value is left.
    #[inline]
    pub(crate) unsafe fn take(&self) -> Option<Box<T>> {
        // Relaxed, both: the caller has exclusive access.
        let value = self.0.load(Ordering::Relaxed);
        self.0.store(ptr::null_mut(), Ordering::Relaxed);
        // SAFETY: it is the box of `init`, and by the contract nothing refers to it.
        (!value.is_null()).then(|| unsafe { Box::from_raw(value.cast()) })
    }
}

impl<T> Drop for OnceBox<T> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: `self` is borrowed mutably.
        drop(unsafe { self.take() });
    }
}
