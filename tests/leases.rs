//! The tests of `Leases` and of all that is built on them: `cargo test --test leases holder::`.
//!
//! They are one binary because they instantiate much of the same generic code, which each binary would compile again.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

mod grantor;
mod holder;
#[cfg(not(leasehold_tiny))]
mod lock;
mod monitor;
mod patterns;
mod pool;
mod process;
mod sessions;
mod waiting;
