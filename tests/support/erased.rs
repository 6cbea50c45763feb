//! One table type for every test that brings its own clock or hash function, so that the table is compiled once for all.

use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use leasehold::clock::Clock;
use leasehold::table::{Builder, LeaseTable};

pub type AnyTable = LeaseTable<u64, AnyHash, Arc<dyn Clock>>;

/// Returns the builder of a table on that clock. It hashes with [`mix`], unless `hasher` replaces that.
pub fn on_clock(clock: impl Clock) -> Builder<u64, AnyHash, Arc<dyn Clock>> {
    LeaseTable::builder().hasher(AnyHash::new(mix)).clock(Arc::new(clock) as Arc<dyn Clock>)
}

/// Returns a well-distributed hash of a key.
pub fn mix(key: u64) -> u64 {
    fastrand::Rng::with_seed(key).u64(..)
}

/// Hashes a `u64` key with a closure.
#[derive(Clone)]
pub struct AnyHash {
    function: Arc<dyn Fn(u64) -> u64 + Send + Sync>,
    hash: u64,
}

impl AnyHash {
    pub fn new(function: impl Fn(u64) -> u64 + Send + Sync + 'static) -> Self {
        Self { function: Arc::new(function), hash: 0 }
    }
}

impl BuildHasher for AnyHash {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        self.clone()
    }
}

impl Hasher for AnyHash {
    fn write(&mut self, _: &[u8]) {
        unreachable!("the keys are `u64`");
    }

    fn write_u64(&mut self, key: u64) {
        self.hash = (self.function)(key);
    }

    fn finish(&self) -> u64 {
        self.hash
    }
}
