//! Ready-made patterns, built on `holder`: keyed locks, leased maps, single flight, a job queue, a thread pool, elections, a registry, shards and read leases.

mod changes;
pub mod claims;
pub mod flights;
pub mod leadership;
pub mod lock;
pub mod map;
mod next_error;
pub mod pool;
pub mod reads;
pub mod registry;
mod remote;
pub mod runner;
pub mod sessions;
pub mod shards;
mod stop_signal;
mod striped;
mod threads;

pub use remote::Value;
