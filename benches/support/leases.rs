//! A common interface of the table and the other maps, and the keys and holders of all benchmarks.

use std::fmt::Debug;
use std::hint::black_box;
use std::ops::Range;
use std::time::Duration;

use leasehold::table::{Builder, HolderId, LeaseGuard, LeaseTable, TryAcquireError};
use leasehold::{Key, Token};

/// A term that is longer than any run.
pub const TERM: Duration = Duration::from_secs(3600);

/// A map that keeps a lease for each key.
pub trait Leases<K: Key>: Sync + Sized {
    /// Its name in the cells.
    const NAME: &'static str;
    /// The result of a grant, which a release takes back.
    type Held<'a>: Sync
    where
        Self: 'a;
    /// The result of a refused request.
    type Refusal: Debug;
    /// A fencing token.
    type Token: Copy + Sync;

    /// Returns an empty map with default settings.
    fn empty() -> Self;

    /// Returns an empty map with room for this many keys.
    fn with_room(keys: usize) -> Self;

    /// Requests a lease, without waiting.
    fn acquire<'a>(
        &'a self,
        key: &'a K,
        holder: HolderId,
        term: Duration,
    ) -> Result<Self::Held<'a>, Self::Refusal>;

    /// Returns the token of a grant.
    fn token(held: &Self::Held<'_>) -> Self::Token;

    /// Renews a lease for [`TERM`]. Returns false if it was lost.
    fn renew(&self, held: &Self::Held<'_>) -> bool;

    /// Does the same for a caller that has only the key and the token.
    fn renew_by_key(&self, key: &K, token: Self::Token) -> bool;

    /// Releases a lease.
    fn release(&self, held: Self::Held<'_>);

    /// Gives up the result of a grant, and releases the lease by its key and token.
    ///
    /// The default suits the peers, whose every release looks up the key.
    #[inline(always)]
    fn release_by_key(&self, _key: &K, held: Self::Held<'_>) {
        self.release(held);
    }

    /// Requests a lease for [`TERM`], and returns a guard. Returns `None` if the request was rejected.
    ///
    /// The default suits the peers, whose grants do not release themselves.
    #[inline(always)]
    fn guard<'a>(&'a self, key: &'a K, holder: HolderId) -> Option<impl Guard> {
        let held = self.acquire(key, holder, TERM).ok()?;
        Some(PeerGuard { leases: self, held: Some(held) })
    }

    /// Returns the number of expired leases that it has ended, if it counts them.
    fn expirations(&self) -> Option<u64> {
        None
    }

    /// Grants a lease, reads its token, because a lease without a token protects nothing, and releases it. Returns
    /// false if the request was refused.
    #[inline(always)]
    fn grant_and_release(&self, key: &K, holder: HolderId) -> bool {
        match self.acquire(key, holder, TERM) {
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

    /// Returns a map that knows these keys, as it has granted and released each.
    fn filled(keys: &[K]) -> Self {
        let leases = Self::with_room(keys.len());
        for key in keys {
            let granted = leases.grant_and_release(key, holder(0));
            assert!(granted, "{}: refused a free key", Self::NAME);
        }
        leases
    }
}

impl<K: Key> Leases<K> for LeaseTable<K> {
    const NAME: &'static str = "LeaseTable";
    type Held<'a> = LeaseGuard<'a, K>;
    type Refusal = TryAcquireError;
    type Token = Token;

    fn empty() -> Self {
        Self::new()
    }

    fn with_room(keys: usize) -> Self {
        table_with_room(keys).build().expect("settings that agree")
    }

    #[inline(always)]
    fn acquire<'a>(
        &'a self,
        key: &'a K,
        holder: HolderId,
        term: Duration,
    ) -> Result<LeaseGuard<'a, K>, TryAcquireError> {
        self.try_acquire(key, holder, term)
    }

    #[inline(always)]
    fn token(held: &LeaseGuard<'_, K>) -> Token {
        held.token()
    }

    #[inline(always)]
    fn renew(&self, held: &LeaseGuard<'_, K>) -> bool {
        held.renew(TERM).is_ok()
    }

    #[inline(always)]
    fn renew_by_key(&self, key: &K, token: Token) -> bool {
        LeaseTable::renew_by_key(self, key, token, TERM).is_ok()
    }

    #[inline(always)]
    fn release(&self, held: LeaseGuard<'_, K>) {
        held.release().expect("the term is longer than any run");
    }

    #[inline(always)]
    fn release_by_key(&self, key: &K, held: LeaseGuard<'_, K>) {
        let released = LeaseTable::release_by_key(self, key, held.into_grant().token());
        released.expect("the term is longer than any run");
    }

    #[inline(always)]
    fn guard<'a>(&'a self, key: &'a K, holder: HolderId) -> Option<impl Guard> {
        self.try_acquire(key, holder, TERM).ok()
    }

    fn expirations(&self) -> Option<u64> {
        Some(self.stats().expirations)
    }
}

/// Releases a lease when it is dropped.
pub trait Guard {
    fn token(&self) -> impl Copy;
}

impl<K: Key> Guard for LeaseGuard<'_, K> {
    #[inline(always)]
    fn token(&self) -> impl Copy {
        LeaseGuard::token(self)
    }
}

/// Has three words: the map, a borrowed key and the token.
struct PeerGuard<'a, K: Key, L: Leases<K>> {
    leases: &'a L,
    /// Only the drop takes it.
    held: Option<L::Held<'a>>,
}

impl<K: Key, L: Leases<K>> Guard for PeerGuard<'_, K, L> {
    #[inline(always)]
    fn token(&self) -> impl Copy {
        L::token(self.held.as_ref().expect("it is held until the drop"))
    }
}

impl<K: Key, L: Leases<K>> Drop for PeerGuard<'_, K, L> {
    #[inline(always)]
    fn drop(&mut self) {
        if let Some(held) = self.held.take() {
            self.leases.release(held);
        }
    }
}

/// Returns the builder of a table that has room for this many keys, and evicts none.
pub fn table_with_room<K: Key>(keys: usize) -> Builder<K> {
    LeaseTable::builder().capacity(keys).retention(TERM)
}

/// Returns the holder id of a thread.
#[inline(always)]
pub fn holder(thread: usize) -> HolderId {
    HolderId::new(thread as u64 + 1).expect("a small number other than 0")
}

/// Returns the key with this index. Neighbours are far apart, like keys in real use.
#[inline(always)]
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

    #[inline(always)]
    pub fn draw(&mut self) -> u64 {
        key(self.draw_index())
    }

    #[inline(always)]
    pub fn draw_index(&mut self) -> usize {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        // The upper half, scaled to an index: no division.
        let offset = ((self.state >> 32) * self.count) >> 32;
        self.first + offset as usize
    }
}
