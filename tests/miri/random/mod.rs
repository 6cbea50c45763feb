//! Random calls from three threads, with terms so short that leases expire on the real clock.
//!
//! Miri derives `RandomState` from its own seed, so each of its seeds draws other calls, and `-Zmiri-seed` replays a run.
//! Without Miri, `LEASEHOLD_SEED` draws the same calls again.
//!
//! The tests' own atomics are all relaxed, and they take no lock. So only the crate orders the accesses to plain data.

mod leases;
mod ledger;
mod rw_lock;
mod sessions;

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use std::{env, thread};

use fastrand::Rng;

const THREADS: usize = 3;
/// The calls of each thread.
const CALLS: usize = 25;
/// Under Miri, a few calls take this long. Without it, only a holder that hangs does.
const TERM: Duration = Duration::from_millis(200);
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Runs `work` on three threads, each with its number and its own generator.
fn on_three_threads(work: &(dyn Fn(usize, &mut Rng) + Sync)) {
    let fresh = |_| RandomState::new().hash_one(());
    let seed = env::var("LEASEHOLD_SEED").map_or_else(fresh, |seed| seed.parse().unwrap());
    // The harness shows this if the test fails.
    println!("draw these calls again with LEASEHOLD_SEED={seed}");
    let mut random = Rng::with_seed(seed);
    thread::scope(|scope| {
        for number in 0..THREADS {
            let mut random = random.fork();
            scope.spawn(move || work(number, &mut random));
        }
    });
}
