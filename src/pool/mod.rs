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

// To follow a closure, read `Pool::submit`, `Worker::run` and `task`. Three rules hold throughout:
//
// - User code, which includes wakers and destructors, runs on the caller's thread or on one that is watched.
// - Whichever thread fails to spawn, callers get an error or the pool recovers.
// - A closure starts at most once, and is counted once: when it is rejected, removed by its caller, or settled.
//
// Functions that are not generic are `#[inline]`, so that only programs which have a pool compile them.

mod builder;
mod clock;
mod error;
mod failures;
mod handle;
#[cfg(feature = "tokio")]
mod paused;
mod queue;
mod run;
mod state;
mod supervision;
mod task;
mod unwind;
mod work;
mod worker;

pub use builder::Builder;
pub use error::PoolError;
pub use handle::{Pool, Stats};
pub use run::Run;
pub use work::Work;

pub use crate::threads::RunError;
