//! Loom models of the real code. Run with `RUSTFLAGS="--cfg leasehold_loom"`.
#![cfg(leasehold_loom)]

mod claims;
mod clock;
mod ends;
mod events;
mod fence;
mod free_list;
mod grantor;
mod holder;
mod index;
mod leadership;
mod mirror;
#[path = "../support/owned.rs"]
#[allow(dead_code, unreachable_pub, reason = "the models use a part")]
mod owned;
mod permits;
mod pool;
mod purged_cells;
mod reads;
mod registry;
mod runner;
mod sessions;
mod shards;
mod stalls;
mod support;
mod table;
mod threads;
mod timeouts;
mod values;
mod waker_cell;
