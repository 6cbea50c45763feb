//! Padding for a small allocation that every request reads.

use core::mem::MaybeUninit;
use core::ops::Deref;

/// Keeps a value off the cache lines of its neighbours on the heap, which other threads may write all the time.
///
/// `CachePadded` does that by alignment, for which allocators have no fast path.
#[repr(C)]
pub(crate) struct Spaced<T>(Gap, T, Gap);

/// A cache line, less the word of the value that it has at least.
type Gap = MaybeUninit<[u8; 56]>;

impl<T> Spaced<T> {
    #[inline(always)]
    pub(crate) fn new(value: T) -> Self {
        Self(Gap::uninit(), value, Gap::uninit())
    }
}

impl<T> Deref for Spaced<T> {
    type Target = T;

    #[inline(always)]
    fn deref(&self) -> &T {
        &self.1
    }
}
