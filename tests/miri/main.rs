//! Small threaded programs for Miri, which together run every module that has `unsafe` code.
//!
//! ```sh
//! MIRIFLAGS="-Zmiri-ignore-leaks -Zmiri-permissive-provenance" cargo +nightly miri test -p leasehold --test miri
//! ```
//!
//! `.ci/long miri_native` runs them without Miri, and fails if they miss such a module.
//!
//! Miri is thousands of times slower than a processor. So a test makes a few dozen calls, and starts no process. The
//! fixed scripts let a lease expire only by a manual clock. The calls in `random` have short terms on the real one.
#![cfg(any(miri, clippy))]

mod features;
mod leases;
mod locks;
mod patterns;
mod random;
mod returns;
mod sessions;
mod table;

use std::pin::Pin;
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

/// A term that no test outlasts.
const TERM: Duration = Duration::from_secs(3600);

/// Runs `work` on two threads, with the numbers 0 and 1, and returns the results.
fn on_two_threads<R: Send>(work: impl Fn(u64) -> R + Sync) -> [R; 2] {
    thread::scope(|scope| {
        let other = scope.spawn(|| work(1));
        [work(0), other.join().unwrap()]
    })
}

/// Polls a future once, which queues a request or begins a wait.
#[track_caller]
fn assert_pending(future: &mut (impl Future + Unpin)) {
    assert!(Pin::new(future).poll(&mut Context::from_waker(Waker::noop())).is_pending());
}
