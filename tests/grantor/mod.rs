//! Leases that a grantor elsewhere grants: its contract, and the effects of messages that are late or lost.
//!
//! Tests of the holder's side that do not look at the table's queue run here a second time, because holders see no
//! difference.
#![allow(clippy::duplicate_mod, reason = "those modules get another `World` here")]

mod conformance;
#[path = "../holder/ends.rs"]
mod ends;
#[path = "../holder/expiry.rs"]
mod expiry;
mod grace;
mod invariants;
mod leases;
mod memory;
mod messages;
mod metrics;
#[path = "../holder/requests.rs"]
mod requests;
mod several;
#[path = "../holder/shutdown.rs"]
mod shutdown;
mod simulation;
mod suspended;
#[path = "../holder/waits.rs"]
mod waits;
mod world;

use world::World;

fn in_each_world(test: fn(&World)) {
    test(&World::new());
}
