//! Ready-made patterns, built on `holder`: a queue of work, elections, a registry, shards, and read leases.

mod changes;
pub mod claims;
pub mod leadership;
mod next_error;
pub mod reads;
pub mod registry;
mod remote;
pub mod runner;
pub mod shards;

pub use remote::{OpenError, Value};
