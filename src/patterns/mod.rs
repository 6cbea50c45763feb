//! Ready-made patterns, built on `leases`: elections, a registry, shards and read leases.

mod changes;
pub mod leadership;
pub mod reads;
pub mod registry;
mod remote;
pub mod shards;
mod unwind;

pub use remote::Value;
