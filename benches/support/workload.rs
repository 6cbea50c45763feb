//! The key sequences of the keyed-lock benchmarks. Keys are generated before the timing starts.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::Key;

use crate::leases::key;
use crate::locks::Subject;
use crate::threads::together;

const HOT_KEYS: usize = 1024;
const ZIPF_KEYS: u64 = 100_000;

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

#[derive(Clone, Copy)]
pub enum Mix {
    /// 1,024 recurring keys, divided among the threads.
    Hot,
    /// Every key is used once.
    Once,
    /// 20% one-off keys, and 80% from 100,000 keys with probability about 1/rank. Threads contend for the popular ones.
    Zipf,
}

impl Mix {
    pub fn name<K: BenchKey>(self, threads: usize) -> String {
        let mix = match self {
            Self::Hot => "hot",
            Self::Once => "once",
            Self::Zipf => "zipf",
        };
        format!("keyed_{mix}_{}_t{threads}", K::NAME.to_lowercase())
    }

    /// Returns keys through which one thread cycles for `operations` operations.
    pub fn keys<K: BenchKey>(self, thread: usize, threads: usize, operations: u64) -> Vec<K> {
        static UNUSED: AtomicU64 = AtomicU64::new(ZIPF_KEYS);
        // Relaxed: the ranges only need to be disjoint.
        let first = UNUSED.fetch_add(operations, Ordering::Relaxed);
        let unused = first as usize..(first + operations) as usize;
        match self {
            Self::Hot => (thread..HOT_KEYS).step_by(threads).map(K::of).collect(),
            Self::Once => unused.map(K::of).collect(),
            Self::Zipf => {
                let mut random = fastrand::Rng::with_seed(first);
                let draw = |unused| match random.u8(..5) {
                    0 => unused,
                    _ => (ZIPF_KEYS as f64).powf(random.f64()) as usize,
                };
                unused.map(draw).map(K::of).collect()
            }
        }
    }

    /// Returns the wall time in which each thread locks and unlocks `operations` keys.
    pub fn time<K: BenchKey>(
        self,
        lock: &dyn Subject<K>,
        threads: usize,
        operations: u64,
    ) -> Duration {
        together(threads, operations, |thread| {
            // `together` warms up with another quarter.
            let keys = self.keys(thread, threads, operations + operations / 4);
            let mut next = 0;
            move || {
                lock.cycle(thread, &keys[next]);
                next = if next + 1 == keys.len() { 0 } else { next + 1 };
            }
        })
    }
}
