//! The keys of the benchmarks, which are generated before the timing starts.

use std::borrow::Borrow;
use std::fmt::Debug;

use leasehold::Key;

use crate::leases::key;

const ZIPF_KEYS: usize = 100_000;

pub trait BenchKey: Key + Debug {
    const NAME: &str;

    fn from_number(number: u64) -> Self;

    fn of(index: usize) -> Self {
        Self::from_number(key(index))
    }

    /// Returns the keys with the first `count` indices.
    fn first(count: usize) -> Vec<Self> {
        (0..count).map(Self::of).collect()
    }

    /// Returns one of the [`first`](Self::first) keys.
    #[inline(always)]
    fn pick(keys: &[Self], index: usize) -> impl Borrow<Self> {
        &keys[index]
    }
}

impl BenchKey for u64 {
    const NAME: &str = "u64";

    fn from_number(number: u64) -> Self {
        number
    }

    /// Computes the key, because a load from a long list would add a cache miss.
    #[inline(always)]
    fn pick(_: &[Self], index: usize) -> impl Borrow<Self> {
        key(index)
    }
}

/// A UUID.
impl BenchKey for u128 {
    const NAME: &str = "u128";

    fn from_number(number: u64) -> Self {
        Self::from(number).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835)
    }
}

impl BenchKey for String {
    const NAME: &str = "String";

    fn from_number(number: u64) -> Self {
        format!("account/{number:016x}")
    }
}

/// Returns 20% one-off keys, and 80% from 100,000 keys with probability about 1/rank.
pub fn zipf(length: usize) -> Vec<u64> {
    let mut random = fastrand::Rng::with_seed(ZIPF_KEYS as u64);
    let draw = |unused| match random.u8(..5) {
        0 => unused,
        _ => (ZIPF_KEYS as f64).powf(random.f64()) as usize,
    };
    (ZIPF_KEYS..ZIPF_KEYS + length).map(draw).map(key).collect()
}
