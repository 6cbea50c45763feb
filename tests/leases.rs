//! The tests of `Leases` and of all that is built on them: `cargo test --test leases holder::`.
//!
//! They are one binary because they instantiate much of the same generic code, which each binary would compile again.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

#[cfg(not(leasehold_tiny))]
mod cancellation;
mod grantor;
mod holder;
#[cfg(not(leasehold_tiny))]
mod lock;
mod monitor;
#[cfg(not(leasehold_tiny))]
mod ordinary;
mod patterns;
mod pool;
mod sessions;
mod stalled;
mod waiting;
