//! Tests that measure or disturb the whole process. Each one runs in a child process.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

mod counter;
mod fork;
mod huge_heap;
mod huge_pages;
#[cfg(not(leasehold_tiny))]
mod idle;
mod idle_hazards;
mod leases_memory;
mod lock;
mod lock_free;
mod log;
mod mapped_chunks;
mod memory;
mod page_lives;
mod pauses;
mod pinned;
mod pool;
mod processors;
#[cfg(not(leasehold_tiny))]
mod registry;
mod rosters;
mod sessions;
mod shared_sweeper;
mod shrinking;
#[cfg(not(leasehold_tiny))]
mod stacks;
mod stopped_tasks;
mod threads;
#[cfg(not(leasehold_tiny))]
mod tokens;
