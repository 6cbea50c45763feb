//! A thread pool that survives hung work.
//!
//! [`Pool::run`] takes a closure, and returns its result to a thread or a task. The closure runs under a lease. If it
//! neither returns nor [renews](Work::renew) within the term, its caller gets an error and its thread is replaced.
//!
//! ```
//! use leasehold::Pool;
//! use std::time::Duration;
//!
//! let pool = Pool::new(8, Duration::from_secs(30))?;
//! assert_eq!(pool.run(|_| 6 * 7).wait()?, 42); // In a task: `.await?`
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [The manual](crate::docs::pool) covers hangs, ordering, limits and testing.

// A pool is a runner on a private job queue, whose items are closures and whose ordering groups are the keys.
//
// Nothing here is generic, so each function that reaches the queue or the runner is `#[inline]`. Otherwise they would
// be compiled with the library, also for programs that have no pool.

mod backend;
mod builder;
mod error;
mod handle;
mod paused;
mod run;
mod task;

pub use builder::Builder;
pub use error::PoolError;
pub use handle::{Pool, Stats};
pub use run::Run;
pub use task::Work;
