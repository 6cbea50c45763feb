//! Figures, their text for monitoring systems, and recordings. The tests move the clock.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

mod elsewhere;
mod figures;
mod recording;
#[path = "../support/mod.rs"]
mod support;
mod text;
