//! User code that panics, blocks or re-enters the table.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

mod keys;
mod payloads;
#[path = "../support/mod.rs"]
mod support;
mod waiting;
