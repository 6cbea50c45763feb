//! Lock striping for the types that keep state per key.

use core::hash::{BuildHasher, Hash};

use crossbeam_utils::CachePadded;

use crate::key::hasher::DefaultHashBuilder;
use crate::mem::boxed::boxed_array;
use crate::sync::Lock;

const STRIPES: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 1 } else { 64 };

/// Mixes a hash into its upper half. Under some seeds, any few bits of a hash change only slowly from one integer to the next.
#[inline(always)]
pub(crate) fn mix(hash: u64) -> u64 {
    (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// A fixed number of locked values, among which a key's hash chooses.
pub(super) struct Striped<T> {
    hasher: DefaultHashBuilder,
    stripes: Box<[CachePadded<Lock<T>>; STRIPES]>,
}

impl<T: Default> Default for Striped<T> {
    fn default() -> Self {
        let stripes = boxed_array(&|_| CachePadded::new(Lock::new(T::default())));
        Self { hasher: DefaultHashBuilder::default(), stripes }
    }
}

impl<T> Striped<T> {
    #[inline]
    pub(super) fn hash<Q: Hash + ?Sized>(&self, key: &Q) -> u64 {
        self.hasher.hash_one(key)
    }

    #[inline]
    pub(super) fn get(&self, hash: u64) -> &Lock<T> {
        &self.stripes[(mix(hash) >> 58) as usize % self.stripes.len()]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Lock<T>> {
        self.stripes.iter().map(|stripe| &**stripe)
    }
}
