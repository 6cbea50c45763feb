//! The optional features: `cargo test -p feature-tests`.
#![cfg(test)]

extern crate support;

mod actors;
mod attempts;
mod host;
mod paused;
mod prometheus;
mod recorder;
mod runner;
mod serialising;
mod sessions;
mod tracing;
