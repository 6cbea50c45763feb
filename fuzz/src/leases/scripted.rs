//! Runs the scripts of `tests/holder` with timers and with distant deadlines. They have what the model lacks: timeouts,
//! bounded queues, watchers, long calls and waits, recordings and a clock that steps back.

use fastrand::Rng;

use super::OPS_MAX;
use super::input::Script;
use crate::script::{self, Driver};
use crate::support::growth::grow;
use crate::support::keys::{Census, Odd};
use crate::support::tiers::{Log, PrintOnFailure, Subject};
use crate::support::{Tier, World};

/// One script in so many runs on an index that has grown. That takes 12,000 leases, except in the tiny build.
const GROWN_ONE_IN: u8 = if cfg!(leasehold_tiny) { 2 } else { u8::MAX };

pub(super) fn run(input: &Script) {
    let seeds = &input.actions[..input.actions.len().min(OPS_MAX)];
    let mut actions = script::from_seeds(&mut Rng::with_seed(input.mix.into()), seeds);
    // The fuzzer treats a leak as a failure.
    actions.retain(|action| !matches!(action, script::Action::Leak(_)));
    let (census, log) = (Census::new(), Log::default());
    let _print = PrintOnFailure(&log);
    if input.collide {
        census.collide();
    }
    let key = |number| Odd::new(number, &census);
    let world = World::of(
        [Tier::Fast, Tier::Distant, Tier::Distant, Tier::DistantInTable]
            [usize::from(input.tier % 4)],
    );
    if input.growth % GROWN_ONE_IN == 1 {
        grow(&world.leases, &key);
    }
    let mut driver = Driver::new(Subject::of(world), &key, &log);
    driver.run(&actions);
    driver.finish(input.hang);
    census.assert_none_dropped_twice();
}
