//! The optional features: `cargo test --all-features --test features`.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

#[cfg(feature = "tokio")]
mod paused;
mod recorder;
mod serialising;
mod tracing;
