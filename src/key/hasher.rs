//! The hasher of a table that was given no other.

use core::fmt;
use core::hash::BuildHasher;
use core::mem;

/// The default hasher: fast, and seeded at random for each process and table.
///
/// No keys are known that collide under it whatever the seed, unless their `Hash` writes the same data. But it is not
/// cryptographic: an attacker that observes hashes, by timing or by the order of iteration, might learn the seed. Against
/// that, give the builder another hasher, for instance `std`'s `RandomState`. With any hasher, what colliding keys cost is
/// bounded: see [`Crowded`](crate::table::TryAcquireError::Crowded).
///
/// # Example
///
/// ```
/// use leasehold::table::DefaultHashBuilder;
/// use std::hash::BuildHasher;
///
/// let hasher = DefaultHashBuilder::default();
/// assert_eq!(hasher.hash_one("a"), hasher.clone().hash_one("a"));
/// ```
#[derive(Clone, Debug, Default)]
pub struct DefaultHashBuilder(State);

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
type State = foldhash::fast::RandomState;
/// Loom needs deterministic runs, so the seed is fixed.
#[cfg(any(leasehold_loom, leasehold_shuttle))]
type State = foldhash::fast::FixedState;

impl BuildHasher for DefaultHashBuilder {
    type Hasher = DefaultHasher;

    #[inline]
    fn build_hasher(&self) -> DefaultHasher {
        DefaultHasher { inner: self.0.build_hasher(), has_bytes: false }
    }
}

/// The hasher of [`DefaultHashBuilder`].
///
/// # Example
///
/// ```
/// use leasehold::table::DefaultHashBuilder;
/// use std::hash::{BuildHasher, Hasher};
///
/// let mut hasher = DefaultHashBuilder::default().build_hasher();
/// hasher.write_u64(7);
/// let _hash = hasher.finish();
/// ```
#[derive(Clone)]
pub struct DefaultHasher {
    inner: foldhash::fast::FoldHasher<'static>,
    /// Whether `write` was called. The compiler knows that if it inlines the key's `Hash`.
    has_bytes: bool,
}

impl std::hash::Hasher for DefaultHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.inner.finish()
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        // foldhash takes in a length by rotating its state, and under many seeds that commutes with its multiplication.
        // So `["", "\0"]` would collide with `["\0", ""]`. Only another slice can undo a rotation, so the first needs no
        // length. The low byte covers all rotations.
        if mem::replace(&mut self.has_bytes, true) {
            self.inner.write_u8(bytes.len() as u8);
        }
        self.inner.write(bytes);
    }

    #[inline]
    fn write_u8(&mut self, i: u8) {
        self.inner.write_u8(i);
    }

    #[inline]
    fn write_u16(&mut self, i: u16) {
        self.inner.write_u16(i);
    }

    #[inline]
    fn write_u32(&mut self, i: u32) {
        self.inner.write_u32(i);
    }

    #[inline]
    fn write_u64(&mut self, i: u64) {
        self.inner.write_u64(i);
    }

    #[inline]
    fn write_u128(&mut self, i: u128) {
        // foldhash would take it in ahead of the narrower integers that it has buffered. Keys that differ only in that
        // order would collide under every seed.
        self.inner.write_u64(i as u64);
        self.inner.write_u64((i >> 64) as u64);
    }

    #[inline]
    fn write_usize(&mut self, i: usize) {
        self.inner.write_usize(i);
    }
}

impl fmt::Debug for DefaultHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DefaultHasher").finish_non_exhaustive()
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::hash::Hash;
    use std::collections::HashSet;

    use super::*;

    /// Asserts that all sequences of `len` of these parts have hashes of their own, under several seeds.
    #[track_caller]
    fn assert_distinct<T: Hash>(parts: &[T], len: u32) {
        let base = parts.len();
        let key =
            |number: usize| Vec::from_iter((0..len).map(|at| &parts[number / base.pow(at) % base]));
        let keys = Vec::from_iter((0..base.pow(len)).map(key));
        for _ in 0..8 {
            let hasher = DefaultHashBuilder::default();
            let hashes: HashSet<_> = keys.iter().map(|key| hasher.hash_one(key)).collect();
            assert_eq!(hashes.len(), keys.len());
        }
    }

    #[test]
    fn keys_that_differ_only_in_the_lengths_of_their_strings_do_not_collide() {
        assert_distinct(&["", "\0", "\0\0", "\0\0\0"], 5);
        assert_distinct(&Vec::from_iter((0..70).map(|len| "\0".repeat(len))), 2);
    }

    #[test]
    fn keys_that_differ_only_in_the_widths_of_their_integers_do_not_collide() {
        #[derive(Hash)]
        enum Id {
            Narrow(u64),
            Wide(u128),
        }

        assert_distinct(&[Id::Narrow(0), Id::Narrow(1), Id::Wide(0), Id::Wide(1)], 6);
    }
}
