//! The holder's side: each rule of `docs/holding.md`, with a clock that the tests move.

mod builder;
mod bursts;
mod ends;
mod ends_of_threads;
mod expiry;
mod idle;
// That build has no other crates.
#[cfg(not(leasehold_tiny))]
mod executors;
mod growth;
mod holders;
mod index;
mod interleaved;
mod invariants;
mod keys;
mod overtaking;
mod panics;
// It depends on the sizes of batches, which are not tiny in production.
#[cfg(not(leasehold_tiny))]
mod probes;
mod queues;
mod renewals;
mod requests;
mod returns;
mod reuse;
mod revoking;
// That build has no other crates.
mod fast_path;
#[cfg(not(leasehold_tiny))]
mod runtimes;
mod script;
mod several;
mod shrinking;
mod shutdown;
mod simulation;
mod starvation;
mod terms;
mod threads;
mod transfers;
mod waits;

// Modules that import `super::World` also run in `tests/grantor`, against remote leases.
use support::World;

/// Runs a test in each tier, and so with each way of keeping an idle lease.
fn in_each_world(test: fn(&World)) {
    for tier in support::ALL_TIERS {
        println!("{tier:?}");
        test(&World::of(tier));
    }
}
