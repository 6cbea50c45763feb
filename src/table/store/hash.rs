//! The hash of a key, and the use of its bits.
//!
//! ```text
//!  63                                              12           0
//! ┌──────────┬─────────────────────────────┬──────┬──────────────┐
//! │ shard    │ page, by the directory      │      │ tag 13       │
//! └──────────┴─────────────────────────────┴──────┴──────────────┘
//! ```
//!
//! A slot has the tag of its key in its identity, so a search compares few keys. The 8 lowest bits of the tag also
//! choose the key's *home*: the slot at which a search begins.

use core::hash::{BuildHasher, Hash as StdHash};

use crate::key::hasher::DefaultHashBuilder;
use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::{IS_REPLAYABLE, process};
use crate::table::store::slot::SLOTS;
use crate::table::store::word::{TAG_MASK, identity_bits};

/// The number of a hash's low bits that choose its home. Each slot is the home of five or six of their values, which
/// collide 1% more often than equal shares would. A byte takes one instruction less to extract than the whole tag.
const HOME_BITS: u32 = 8;

const _: () = assert!(HOME_BITS <= TAG_MASK.count_ones(), "a tag chooses the home of its hash");

/// A hasher whose results are independent of those of every other table.
pub(crate) trait KeyHasher {
    fn hash_key<Q: StdHash + ?Sized>(&self, key: &Q) -> u64;
}

/// For a hasher that its owner has created, and so shares with no other.
impl KeyHasher for DefaultHashBuilder {
    #[inline]
    fn hash_key<Q: StdHash + ?Sized>(&self, key: &Q) -> u64 {
        self.hash_one(key)
    }
}

/// The user's hasher, with a random seed of the table.
///
/// A table lists its keys in the order of their hashes. If another table had the same hashes, keys in that order would all
/// reach one page while that table is still small, and it would reject them as if they collided.
pub(crate) struct Seeded<S> {
    pub(crate) inner: S,
    pub(crate) seed: u64,
}

impl<S> Seeded<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self { inner, seed: random_seed() }
    }
}

fn random_seed() -> u64 {
    // That hasher's own seed can repeat, in threads that start one after another.
    static TABLES: AtomicU64 = AtomicU64::new(0);
    // Relaxed: any read-modify-write gives each caller its own number.
    let table = TABLES.fetch_add(1, Ordering::Relaxed);
    // A forked child inherits both that seed and the count.
    DefaultHashBuilder::default().hash_one(table ^ (process::id() << 32))
}

impl<S: BuildHasher> KeyHasher for Seeded<S> {
    #[inline]
    fn hash_key<Q: StdHash + ?Sized>(&self, key: &Q) -> u64 {
        let hash = self.inner.hash_one(key);
        if IS_REPLAYABLE {
            hash
        } else if typeid::of::<S>() == typeid::of::<DefaultHashBuilder>() {
            // Its hashes differ in many bits. It needs the seed too, as the clones of a builder share its own.
            hash ^ self.seed
        } else {
            // Mix first. If hashes differed only in a few bits, the seed would shift them all by one of a few offsets.
            mix(hash) ^ self.seed
        }
    }
}

/// Mixes the bits of a hash by a folded multiplication.
#[inline]
fn mix(hash: u64) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let product = u128::from(hash) * u128::from(ODD);
    (product >> 64) as u64 ^ product as u64
}

/// A 64-bit hash in which every bit depends on every bit of the hasher's result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hash(u64);

impl Hash {
    /// Hashes a key, and mixes the result.
    ///
    /// The table uses all bits of a hash, and a hasher may be weak: that of integers is often the identity. The default
    /// hasher is not good enough either: with some seeds, evenly spaced keys would crowd into a few pages or homes.
    #[inline]
    pub(crate) fn of<Q: StdHash + ?Sized>(hasher: &impl KeyHasher, key: &Q) -> Self {
        Self(mix(hasher.hash_key(key)))
    }

    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub(crate) const fn bits(self) -> u64 {
        self.0
    }

    /// Returns the hash without the `shard_bits` that choose the shard, left-aligned. Those bits follow at the right
    /// end.
    #[inline]
    pub(crate) const fn below_shard(self, shard_bits: u32) -> u64 {
        self.0.rotate_left(shard_bits)
    }

    /// Returns the index of the slot at which a search begins.
    #[inline]
    pub(crate) const fn home(self) -> usize {
        let low = (self.0 & ((1 << HOME_BITS) - 1)) as usize;
        (low * SLOTS) >> HOME_BITS
    }

    /// Returns whether a slot with this identity may have a key with this hash.
    #[inline]
    pub(crate) const fn is_tag_of(self, identity: u64) -> bool {
        (identity ^ self.0) & TAG_MASK == 0
    }

    /// Returns the identity of a slot that has a key with this hash, in the key's `incarnation`.
    #[inline]
    pub(crate) const fn identity(self, incarnation: u64) -> u64 {
        identity_bits(self.0 & TAG_MASK, incarnation)
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Patterns of real keys: consecutive numbers, multiples, addresses, numbers in the upper bits.
    const PATTERNS: [fn(u64) -> u64; 6] = [
        |i| i,
        |i| i * 64,
        |i| i << 12,
        |i| i << 40,
        u64::reverse_bits,
        |i| i.wrapping_mul(0x9E37_79B9_7F4A_7C15),
    ];

    /// Asserts that such keys spread over homes, tags and directories like random numbers.
    fn assert_spread(hasher: &impl KeyHasher) {
        for (number, key) in PATTERNS.into_iter().enumerate() {
            let hashes: Vec<_> = (0..4096).map(|i| Hash::of(hasher, &key(i))).collect();
            let distinct = |part: &dyn Fn(Hash) -> u64| {
                let (mut is_seen, mut count) = ([false; 4096], 0);
                for &hash in &hashes {
                    count += usize::from(!is_seen[part(hash) as usize]);
                    is_seen[part(hash) as usize] = true;
                }
                count
            };
            assert_eq!(distinct(&|hash| hash.home() as u64), SLOTS, "homes, {number}");
            // Of 4096 random numbers below 4096, 2589 are distinct, and 16 more or fewer as likely as not.
            for (name, shift) in [("directory", 52), ("below the shards", 40), ("tags", 6)] {
                let found = distinct(&|hash| hash.0 >> shift & 4095);
                assert!(found > 2400, "{name}, {number}: {found}");
            }
        }
    }

    #[test]
    fn keys_spread_whatever_their_pattern() {
        for _ in 0..16 {
            assert_spread(&DefaultHashBuilder::default());
            assert_spread(&Seeded::new(DefaultHashBuilder::default()));
        }
    }

    fn assert_distinct<K: std::hash::Hash>(key: impl Fn(u8) -> K) {
        let hasher = DefaultHashBuilder::default();
        let hashes: HashSet<_> = (0..100).map(|i| Hash::of(&hasher, &key(i)).bits()).collect();
        assert_eq!(hashes.len(), 100, "{}", core::any::type_name::<K>());
    }

    /// A hasher has a method for each type of integer.
    #[test]
    fn keys_of_each_type_have_hashes_of_their_own() {
        assert_distinct(|i| i);
        assert_distinct(u16::from);
        assert_distinct(u32::from);
        assert_distinct(u128::from);
        assert_distinct(usize::from);
        assert_distinct(|i| i.to_string());
    }
}
