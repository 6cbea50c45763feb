//! Loom models of the table: the real code, with pages of two slots and stamps of two bits, under every schedule that
//! loom explores within its limit for preemptions.
//!
//! Each model asserts what must hold in every execution. Over all executions, it also asserts that the expected
//! outcomes were reached. Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.

mod by_key;
mod drafts;
mod frozen;
mod hand_overs;
mod hazards;
mod leases;
mod linked;
mod merges;
mod new_keys;
mod orphans;
mod page_lives;
mod pages;
mod purges;
mod restarts;
mod reuse;
mod shared_thread;
pub(crate) mod stalling;
mod sweeper;
mod sweeps;
mod takeovers;
mod waiters;
mod waiting;
