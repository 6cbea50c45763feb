//! Leader election, read leases, the registry and shards.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

mod leadership;
mod permits;
mod reads;
mod registry;
mod remote;
mod shards;
