//! The shared scenarios on the in-process queue.

use std::convert::{identity as reply, identity as query};

use leasehold::claims::PushOptions;

#[path = "scenarios.rs"]
mod scenarios;

type Claims = leasehold::claims::Claims<String, u32>;

/// Returns an empty queue, and the options that give an item so many attempts.
fn open(attempts: u32) -> (Claims, PushOptions) {
    (Claims::new().max_attempts(attempts), PushOptions::new())
}

/// Returns an empty queue whose items have the default attempts.
fn open_default() -> Claims {
    Claims::new()
}
