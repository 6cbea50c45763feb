//! Work claims: each rule of `docs/claims.md`, with a clock that the tests move.

mod dead_letters;
mod groups;
mod hostile;
mod invariants;
mod isolation;
mod model;
mod postponing;
mod producers;
mod queue;
mod reports;
mod reruns;
mod restarts;
// That build has no other crates.
#[cfg(not(leasehold_tiny))]
mod runtimes;
mod simulation;
mod threads;
mod workers;

use std::time::Duration;

use leasehold::claims::{Claim, Claims, NextError, Worker};

use support::{TERM, World};

type Jobs = Claims<u64, u64>;

/// A queue whose time moves when a test says so.
pub(super) struct Queue {
    pub(super) world: World,
    pub(super) jobs: Jobs,
}

impl Queue {
    /// A queue with leases of its own, as `Claims::new()` makes it. On a manual clock, these have timers.
    pub(super) fn new() -> Self {
        let world = World::new();
        Self { jobs: world.table.clone().into(), world }
    }

    /// A queue whose leases others see, too.
    pub(super) fn of_leases() -> Self {
        Self::in_world(World::new())
    }

    /// The same with timers instead of distant deadlines and probes.
    pub(super) fn with_timers() -> Self {
        Self::in_world(World::with_timers())
    }

    /// A queue on the leases of a world.
    pub(super) fn in_world(world: World) -> Self {
        Self { jobs: world.leases.clone().into(), world }
    }

    pub(super) fn worker(&self, name: &str) -> Worker<u64, u64> {
        self.jobs.worker(name, TERM)
    }

    /// A queue with the items 1, 2 … that are worth their keys.
    pub(super) fn with(items: u64) -> Self {
        Self::new().filled(items)
    }

    pub(super) fn filled(self, items: u64) -> Self {
        (1..=items).for_each(|key| self.jobs.push(key, key).unwrap());
        self
    }
}

/// Claims an item that is ready.
pub(super) fn claim(worker: &Worker<u64, u64>) -> Claim<u64, u64> {
    try_claim(worker).unwrap()
}

fn try_claim(worker: &Worker<u64, u64>) -> Result<Claim<u64, u64>, NextError> {
    worker.next().timeout(Duration::ZERO).wait()
}

/// The keys of the items that are ready, in their order. They are given back.
pub(super) fn ready(worker: &Worker<u64, u64>) -> Vec<u64> {
    let all: Vec<_> = std::iter::from_fn(|| try_claim(worker).ok()).collect();
    all.iter().map(|claim| *claim.key()).collect()
}
