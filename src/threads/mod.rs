//! The supervisor of threads, which the thread pool and the runner's `spawn_threads` share.
//!
//! It keeps deadlines, so it must survive whatever user code and the system do:
//!
//! - It sleeps on the system clock when it retries, so it needs no other thread to recover from a failed spawn.
//! - It passes user code, such as wakers and destructors, to short-lived [errand](Errand) threads.
//! - It gives workers that run user code outside a lease a [`Watchdog`].

// Functions that are not generic are `#[inline]`, so that only programs which use them compile them.

pub(crate) mod alarm;
pub(crate) mod destructors;
mod errands;
mod error;
pub(crate) mod fork;
mod launch;
pub(crate) mod log;
pub(crate) mod refused;
pub(crate) mod shared_thread;
#[cfg(feature = "tracing")]
pub(crate) mod span;
mod supervisor;

pub(crate) use errands::{Errand, PATIENCE};
pub use error::RunError;
pub(crate) use launch::{ThreadSettings, thread_setters};
pub(crate) use supervisor::{KEEP_ALIVE, MAX_TERM, OwnSeat, ThreadSupervisor, Watchdog};
