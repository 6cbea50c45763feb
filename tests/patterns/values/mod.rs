//! Leased maps, single flight and actors. A test that is named after another project's bug report reproduces its scenario.

mod actors;
mod flights;
mod flights_arrivals;
mod flights_simulation;
mod joining;
mod map;
mod map_simulation;
mod max_waiters;
mod panicking_keys;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Panics without calling the panic hook.
fn crash() -> ! {
    resume_unwind(Box::new("a deliberate panic"))
}

/// Returns `None` if `code` panics by [`crash`].
fn survive<R>(code: impl FnOnce() -> R) -> Option<R> {
    match catch_unwind(AssertUnwindSafe(code)) {
        Err(panic) if panic.downcast_ref() != Some(&"a deliberate panic") => resume_unwind(panic),
        result => result.ok(),
    }
}

/// Spawns a boxed task, because tokio's task is compiled once for each type of future.
fn spawn(task: impl Future<Output = ()> + Send + 'static) -> tokio::task::JoinHandle<()> {
    tokio::spawn(Box::pin(task) as leasehold::runner::Task)
}
