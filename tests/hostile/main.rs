//! User code that panics, blocks or re-enters the table.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

mod keys;
mod payloads;
mod shrinking;
mod waiting;
