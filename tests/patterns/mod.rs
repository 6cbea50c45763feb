//! Keyed locks, leader election, read leases, the registry, shards, leased maps and single flight.

mod closing;
mod guarantees;
mod leadership;
#[cfg(not(leasehold_tiny))]
mod lock;
mod permits;
mod reads;
mod registry;
mod remote;
mod sessions;
mod shards;
mod sizes;
mod tiers;
#[cfg(not(leasehold_tiny))]
mod values;
