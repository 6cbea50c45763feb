//! The optional features: `cargo test --all-features --test features`.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

#[cfg(feature = "tokio")]
mod paused;
mod recorder;
mod serialising;
#[path = "../support/mod.rs"]
mod support;
mod tracing;
