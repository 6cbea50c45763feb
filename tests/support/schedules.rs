//! Seeds and random choices for simulations.

use std::any::Any;
use std::cell::RefCell;
use std::env;
use std::fmt::Debug;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::str::FromStr;
use std::time::Duration;

/// Returns whether `LEASEHOLD_FULL=1` selects the long runs.
pub fn full() -> bool {
    env::var_os("LEASEHOLD_FULL").is_some_and(|value| value == "1")
}

fn number<T: FromStr<Err: Debug>>(name: &str) -> Option<T> {
    env::var(name).ok().map(|text| text.parse().expect(name))
}

/// Returns how often to repeat a test: `quick`, or in a long run `long`. `LEASEHOLD_SEEDS` lowers that towards `quick`.
pub fn rounds<T: FromStr<Err: Debug> + Ord>(quick: T, long: T) -> T {
    match number::<T>("LEASEHOLD_SEEDS") {
        _ if !full() => quick,
        Some(most) => most.clamp(quick, long),
        None => long,
    }
}

/// Returns `small` in a plain `cargo test`, and `large` in a long run or with `LEASEHOLD_ALL_SEEDS`, which the gate sets.
pub fn sized<T>(small: T, large: T) -> T {
    if full() || env::var_os("LEASEHOLD_ALL_SEEDS").is_some() { large } else { small }
}

/// Returns how often to repeat a race or a random schedule: `count`, [`sized`] down to a twentieth.
pub fn repeats(count: u64) -> u64 {
    sized(count.div_ceil(20), count)
}

/// Runs a short schedule with 1,000 seeds, or 100,000 in a long run.
pub fn for_each_seed(schedule: impl Fn(u64)) {
    for_seeds(if full() { 100_000 } else { 1_000 }, schedule);
}

/// Runs a schedule with `count` seeds, at most `LEASEHOLD_SEEDS`, or only with `LEASEHOLD_SEED`. A failure names its seed.
///
/// Without these variables it runs [`repeats`] seeds. They begin at `LEASEHOLD_FIRST_SEED`, or at 0.
pub fn for_seeds(count: u64, schedule: impl Fn(u64)) {
    run_seeds(count, &schedule);
}

fn run_seeds(count: u64, schedule: &dyn Fn(u64)) {
    let count = number("LEASEHOLD_SEEDS").map_or_else(|| repeats(count), |most| count.min(most));
    let first = number("LEASEHOLD_FIRST_SEED").unwrap_or(0);
    for seed in number::<u64>("LEASEHOLD_SEED").map_or(first..first + count, |seed| seed..seed + 1)
    {
        let run = catch_unwind(AssertUnwindSafe(|| schedule(seed)));
        assert!(run.is_ok(), "run it again with LEASEHOLD_SEED={seed}");
        drop(FORGOTTEN.with(|all| all.take()));
    }
}

thread_local! {
    static FORGOTTEN: ManuallyDrop<RefCell<Vec<Box<dyn Any>>>> = const { ManuallyDrop::new(RefCell::new(Vec::new())) };
}

/// Like `mem::forget`, until the current seed has run. A lease keeps its table alive, so long runs cannot leak them.
pub fn forget(value: impl Any) {
    FORGOTTEN.with(|all| all.borrow_mut().push(Box::new(value)));
}

/// Returns the time of so many ticks of the manual clock.
pub fn ticks(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

/// Distributions that `fastrand` lacks.
pub trait Draw {
    /// Returns a positive number of up to `bits` bits. All lengths are equally likely.
    fn of_bits(&mut self, bits: u64) -> u64;
    /// Returns `true` once in `n` calls, on average.
    fn one_in(&mut self, n: u64) -> bool;
    /// Returns a whole number of ticks below `time`.
    fn up_to(&mut self, time: Duration) -> Duration;
    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T;
}

impl Draw for fastrand::Rng {
    fn of_bits(&mut self, bits: u64) -> u64 {
        let magnitude = self.u64(..bits);
        self.u64(1..=1 << magnitude)
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.u64(..n) == 0
    }

    fn up_to(&mut self, time: Duration) -> Duration {
        ticks(self.u64(..time.as_micros() as u64))
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.usize(..from.len())]
    }
}
