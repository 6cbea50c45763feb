//! The peers and the workloads that the benches share.

pub mod heaps;
pub mod leases;
pub mod locks;
pub mod peers;
pub mod shards;
pub mod stores;
pub mod threads;
pub mod workload;
