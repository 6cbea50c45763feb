//! Seeds and repetitions, with the variables of `tests/support`. Depending on that crate would double the build time.

use std::env;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Returns whether `LEASEHOLD_FULL=1` selects the long runs.
pub(crate) fn is_full() -> bool {
    env::var_os("LEASEHOLD_FULL").is_some_and(|value| value == "1")
}

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect(name))
}

/// Returns a twentieth of `count` in a plain `cargo test`, and `count` in a long run or with `LEASEHOLD_ALL_SEEDS`.
pub(crate) fn repeats(count: u64) -> u64 {
    let is_all = is_full() || env::var_os("LEASEHOLD_ALL_SEEDS").is_some();
    if is_all { count } else { count.div_ceil(20) }
}

/// Runs a schedule with [`repeats`] seeds from `LEASEHOLD_FIRST_SEED` on, and with 100 times as many in a long run.
///
/// `LEASEHOLD_SEEDS` limits their number, and `LEASEHOLD_SEED` selects one. A failure names its seed.
pub(crate) fn for_seeds(count: u64, mut schedule: impl FnMut(u64)) {
    let count = if is_full() { 100 * count } else { count };
    let count = number("LEASEHOLD_SEEDS").map_or_else(|| repeats(count), |most| count.min(most));
    let first = number("LEASEHOLD_FIRST_SEED").unwrap_or(0);
    for seed in number("LEASEHOLD_SEED").map_or(first..first + count, |seed| seed..seed + 1) {
        let run = catch_unwind(AssertUnwindSafe(|| schedule(seed)));
        assert!(run.is_ok(), "run it again with LEASEHOLD_SEED={seed}");
    }
}
