//! Locked shards, on which every hand-written baseline is built.

use std::hash::{BuildHasher, Hash};

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use parking_lot::{Mutex, MutexGuard};

/// What `dashmap` and `lockmap` would choose on 32 CPUs.
pub const SHARDS: usize = 128;

/// `N` values, each behind its own mutex and on its own cache lines.
pub struct Shards<T, const N: usize = SHARDS> {
    shards: Box<[CachePadded<Mutex<T>>; N]>,
    hasher: RandomState,
}

impl<T, const N: usize> Shards<T, N> {
    pub fn new(shard: impl Fn() -> T) -> Self {
        let shards = std::array::from_fn(|_| CachePadded::new(Mutex::new(shard())));
        Self { shards: Box::new(shards), hasher: RandomState::default() }
    }

    /// Locks the shard of a key.
    #[inline(always)]
    pub fn lock(&self, key: &impl Hash) -> MutexGuard<'_, T> {
        self.shards[(self.hasher.hash_one(key) >> 32) as usize % N].lock()
    }

    /// Locks one shard after the other.
    pub fn lock_each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.shards.iter().map(|shard| shard.lock())
    }
}
