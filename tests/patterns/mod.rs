//! The job queue and its runner, leader election, read leases, the registry, shards, leased maps and single flight.

mod claims;
mod closing;
mod fast_path;
mod guarantees;
#[cfg(not(leasehold_tiny))]
mod large_values;
mod leadership;
#[cfg(not(leasehold_tiny))]
mod lifo;
mod messages;
mod permits;
mod reads;
mod registry;
mod remote;
mod runner;
mod shards;
mod sizes;
#[cfg(not(leasehold_tiny))]
mod values;
mod yielding;
