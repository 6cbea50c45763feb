//! The peers and the workloads that the benches share.

pub mod actors;
pub mod bursts;
pub mod cpus;
pub mod handover;
pub mod heaps;
pub mod held;
pub mod leases;
pub mod locks;
pub mod peers;
pub mod recurring;
pub mod sessions;
pub mod shards;
pub mod stores;
pub mod threads;
pub mod workload;
