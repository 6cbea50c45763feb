//! The keys of the keyed-lock benchmarks, which are generated before the timing starts.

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
}

impl BenchKey for u64 {
    const NAME: &str = "u64";

    fn from_number(number: u64) -> Self {
        number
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
