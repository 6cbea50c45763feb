//! Random schedules of requests that wait, against a plain model with a queue for each resource.
//!
//! - 45, and with it 29 to 31, 34 and 35: after every operation the table agrees with the model about grants, refusals,
//!   holders, waiters and wake-ups. A failure prints its seed and the operations; `LEASEHOLD_SEED` replays it, and
//!   `LEASEHOLD_FULL=1` tries many more.
//!
//! The clock often goes exactly to the deadline of a lease. `driver` performs the operations that are chosen here. A
//! fuzz target uses it, too.

mod driver;
mod model;

use crate::support::table::*;
use driver::{Op, Settings, Simulation};
use leasehold::clock::ManualClock;

const HOLDERS: u64 = 6;
const HOUR_TICKS: u64 = HOUR.as_micros() as u64;

fn choose(rng: &mut Rng, keys: usize, (futures, leases): (usize, usize)) -> Op {
    let key = rng.u64(..keys as u64) as usize;
    let holder = 1 + rng.u64(..HOLDERS);
    let ticks = if rng.one_in(40) { rng.of_bits(40) } else { 1 + rng.u64(..12) };
    let future = rng.u64(..futures.max(1) as u64) as usize;
    let lease = rng.u64(..leases.max(1) as u64) as usize;
    let has = (futures > 0, leases > 0);
    match (rng.u64(..46), has) {
        (0..=2, _) => Op::TryAcquire { key, holder, ticks },
        (3..=10, _) => Op::Wait { key, holder, ticks },
        (11..=22, (true, _)) => Op::Poll { future, new_waker: rng.one_in(4) },
        (23 | 24, (true, _)) => Op::DropFuture { future },
        (25..=29, (_, true)) => Op::Release { lease },
        (30, (_, true)) => Op::Forget { lease },
        (31, (_, true)) => Op::Check { lease },
        (32 | 33, (_, true)) => Op::Renew { lease, ticks },
        (34, _) => Op::Revoke { key, grace: None },
        (35, _) => Op::Revoke { key, grace: Some(ticks - 1) },
        (36, _) if rng.one_in(20) => Op::Advance { ticks: rng.of_bits(44) },
        (36, _) => Op::Advance { ticks },
        (37 | 38, _) => Op::AdvanceTo { key, beyond: rng.u64(..2) },
        (39, _) if rng.one_in(4) => Op::Churn { count: SLOTS },
        (39, _) if rng.one_in(3) => Op::Shrink,
        (40, _) if rng.one_in(20) => Op::Close,
        (40, _) => Op::StepBack { ticks, far: rng.one_in(2) },
        (41, _) => Op::Report,
        (42 | 43, _) => Op::Reacquire { key, holder, ticks },
        _ => Op::Sweep,
    }
}

/// Prints the operations and how to replay them, if the test panics.
struct Replay {
    seed: u64,
    done: Vec<Op>,
}

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (n, op) in self.done.iter().enumerate() {
                eprintln!("{n:4} {op:?}");
            }
            eprintln!("replay with LEASEHOLD_SEED={}", self.seed);
        }
    }
}

fn run(seed: u64, steps: usize, mut meddle: impl FnMut(usize, &AnyTable)) {
    let mut replay = Replay { seed, done: Vec::new() };
    let mut rng = Rng::with_seed(seed);
    let settings = Settings {
        keys: 4,
        shards: 1 << (seed % 2),
        retention: [HOUR_TICKS, 0, 16, HOUR_TICKS][seed as usize / 2 % 4],
        max_capacity: (seed / 8 % 4 == 3).then(|| 1 + rng.u64(..5) as usize),
    };
    let clock = ManualClock::new();
    let table = settings.build(&clock);
    let mut simulation = Simulation::new(settings, &table, &clock);
    for n in 0..steps {
        let op = choose(&mut rng, settings.keys, simulation.chances());
        replay.done.push(op);
        simulation.step(op);
        meddle(n, &table);
        simulation.compare();
    }
    simulation.finish();
}

#[test]
fn inv_45_random_waiting_does_what_plain_queues_do() {
    for_seeds(if full() { 1_000_000 } else { 1_000 }, |seed| run(seed, 40, |_, _| {}));
}

/// Fewer and longer runs, in which stamps run out and pages fill.
#[test]
fn inv_45_long_schedules_do_too() {
    for seed in 0..repeats(rounds(20, 1000)) {
        // The first few seeds already have different shards and retentions.
        run(1_000_000 + 3 * seed, 3000, |_, _| {});
    }
}

/// Checks that the model notices an operation that it does not know.
#[test]
#[should_panic(expected = "resource 0")]
fn inv_45_the_model_notices_an_operation_that_it_does_not_know() {
    run(1, 200, |n, table| {
        if n % 50 == 20 {
            std::mem::forget(table.try_acquire(&0, holder(7), TERM_MAX));
        }
    });
}
