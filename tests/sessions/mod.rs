//! `Sessions`: leases by key and token.

mod costs;
mod flood;
mod guarantees;
mod model;
mod preempted;
mod renewals;
mod search;
mod shrink;
mod stall;
mod threads;
mod upsert;
mod waiting;

use std::time::Duration;

use leasehold::Sessions;
use leasehold::clock::ManualClock;

use crate::support::schedules::for_seeds;

const TTL: Duration = Duration::from_secs(5);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The limit of a wait that a passing test never reaches.
const LONG: Duration = Duration::from_secs(60);

/// Returns sessions that only the test sweeps.
fn by_hand<V: Send + 'static>() -> (Sessions<u64, V>, ManualClock) {
    let clock = ManualClock::new();
    (Sessions::builder().clock(clock.clone()).sweep_by_hand().build(), clock)
}

#[test]
fn random_calls_agree_with_a_map_of_deadlines() {
    for_seeds(300, |seed| {
        let mut rng = fastrand::Rng::with_seed(seed);
        let steps = if seed % 20 == 0 { 6_000 } else { 300 };
        model::run(steps, &mut |below| rng.u64(..below));
    });
}
