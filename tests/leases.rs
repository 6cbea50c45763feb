//! The tests of `Leases` and of all that is built on them: `cargo test --test leases holder::`.
//!
//! They are one binary because they instantiate much of the same generic code, which each binary would compile again.
//! `--cfg leasehold_core_tests` leaves out the upper layers, so that the gate's step `tiny` does not compile them.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

#[cfg(not(any(leasehold_core_tests, leasehold_tiny)))]
mod cancellation;
#[cfg(not(leasehold_core_tests))]
mod grantor;
mod holder;
#[cfg(not(leasehold_tiny))]
mod lock;
#[cfg(not(leasehold_core_tests))]
mod monitor;
#[cfg(not(any(leasehold_core_tests, leasehold_tiny)))]
mod ordinary;
#[cfg(not(leasehold_core_tests))]
mod patterns;
#[cfg(not(leasehold_core_tests))]
mod pool;
mod process;
mod sessions;
#[cfg(not(leasehold_core_tests))]
mod stalled;
mod waiting;
