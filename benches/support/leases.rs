//! A common interface of the table and the other maps, and the keys and holders of all benchmarks.

use std::hint::black_box;
use std::ops::Range;
use std::time::Duration;

use leasehold::table::{HolderId, LeaseGuard, LeaseTable, TryAcquireError};

use crate::threads::together;

/// A term that is longer than any run.
pub const TERM: Duration = Duration::from_secs(3600);

/// A map that keeps a lease for each key.
pub trait Leases: Sync + Sized {
    /// Its name in the cells.
    const NAME: &'static str;
    /// The result of a grant, which a release takes back.
    type Held<'a>
    where
        Self: 'a;
    /// The result of a refused request.
    type Refusal;

    /// Returns an empty map with default settings.
    fn empty() -> Self;

    /// Returns an empty map with room for this many keys.
    fn with_room(keys: usize) -> Self;

    /// Requests the lease for [`TERM`].
    fn acquire(&self, key: u64, holder: HolderId) -> Result<Self::Held<'_>, Self::Refusal>;

    /// Returns the token of a grant.
    fn token(held: &Self::Held<'_>) -> u64;

    /// Releases a lease.
    fn release(&self, held: Self::Held<'_>);

    /// Grants a lease, reads its token, because a lease without a token protects nothing, and releases it. Returns
    /// false if the request was refused.
    #[inline]
    fn grant_and_release(&self, key: u64, holder: HolderId) -> bool {
        match self.acquire(key, holder) {
            Ok(held) => {
                black_box(Self::token(&held));
                self.release(held);
                true
            }
            Err(ref refusal) => {
                black_box(refusal);
                false
            }
        }
    }

    /// Returns a map that knows the first `keys` keys, as it has granted and released each.
    fn filled(keys: usize) -> Self {
        let leases = Self::with_room(keys);
        for index in 0..keys {
            let granted = leases.grant_and_release(key(index), holder(0));
            assert!(granted, "{}: refused a free key", Self::NAME);
        }
        leases
    }

    /// Times grants and releases of random keys. Each thread draws its own sequence from the first `keys` keys.
    fn time_cycles(&self, keys: usize, threads: usize, seed: u64, operations: u64) -> Duration {
        together(threads, operations, |thread| {
            let mut keys = Keys::new(0..keys, seed, thread);
            let holder = holder(thread);
            move || {
                // If threads draw the same key, one is refused. This counts as an operation on every side.
                let granted = self.grant_and_release(keys.draw(), holder);
                assert!(granted || threads > 1, "{}: refused a free key", Self::NAME);
            }
        })
    }
}

impl Leases for LeaseTable<u64> {
    const NAME: &'static str = "LeaseTable";
    type Held<'a> = LeaseGuard<'a, u64>;
    type Refusal = TryAcquireError;

    fn empty() -> Self {
        Self::new()
    }

    fn with_room(keys: usize) -> Self {
        Self::builder().capacity(keys).retention(TERM).build().expect("settings that agree")
    }

    #[inline]
    fn acquire(&self, key: u64, holder: HolderId) -> Result<LeaseGuard<'_, u64>, TryAcquireError> {
        self.try_acquire(&key, holder, TERM)
    }

    #[inline]
    fn token(held: &LeaseGuard<'_, u64>) -> u64 {
        held.token().get()
    }

    #[inline]
    fn release(&self, held: LeaseGuard<'_, u64>) {
        held.release().expect("the term is longer than any run");
    }
}

/// Returns the holder id of a thread.
#[inline]
pub fn holder(thread: usize) -> HolderId {
    HolderId::new(thread as u64 + 1).expect("a small number other than 0")
}

/// Returns the key with this index. Neighbours are far apart, like keys in real use.
#[inline]
pub fn key(index: usize) -> u64 {
    (index as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Grants `count` keys, and returns the grants in random order.
pub fn shuffled<T>(count: usize, grant: impl Fn(u64) -> T) -> Vec<T> {
    let mut held = Vec::from_iter((0..count).map(key).map(grant));
    fastrand::Rng::with_seed(0).shuffle(&mut held);
    held
}

/// Draws pseudo-random keys with Marsaglia's xorshift, which costs next to nothing.
pub struct Keys {
    state: u64,
    first: usize,
    count: u64,
}

impl Keys {
    /// Draws from the keys with these indices. Each round and each thread has its own sequence, the
    /// same in every run.
    pub fn new(among: Range<usize>, round: u64, thread: usize) -> Self {
        // A product of odd numbers is odd, and so never zero: from zero, xorshift never moves.
        let seed = (round << 8) | ((thread as u64) << 1) | 1;
        let state = seed.wrapping_mul(0xD129_0B26_88B3_46C5);
        Self { state, first: among.start, count: among.len() as u64 }
    }

    #[inline]
    pub fn draw(&mut self) -> u64 {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        // The upper half, scaled to an index: no division.
        let offset = ((self.state >> 32) * self.count) >> 32;
        key(self.first + offset as usize)
    }
}
