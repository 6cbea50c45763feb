//! The crate's background threads. There are two kinds, and the first passes to the second whatever may block.
//!
//! | kind | mechanism | used for |
//! |---|---|---|
//! | keeps deadlines | [`shared_thread`], woken through an [`alarm`] | sweeps and background renewals |
//! | | [`supervisor`], which starts workers with [`launch`] | a pool, or a runner on threads |
//! | starts on demand | [`crew`] | a supervisor's errands; as [`shared_crews`], the [`log`], [`destructors`] and lock reports |
//!
//! [`fork`] gives a child process its own threads, and `span` carries a caller's `tracing` context to another thread.
//! [`sole`] lets one thread at a time do optional work, also across a fork. A [`wait_budget`] limits how long it waits.
//!
//! Three threads start outside this module, and belong to one value each: that of a `CoarseClock`, that of a
//! `PauseMonitor`, and the sweeper of a table with its own `Sweeper` or a listener.

pub(crate) mod alarm;
pub(crate) mod crew;
#[cfg(any(feature = "leases", feature = "sessions"))]
pub(crate) mod destructors;
#[cfg(any(feature = "jobs", feature = "pool"))]
mod error;
pub(crate) mod fork;
#[cfg(any(feature = "jobs", feature = "pool"))]
mod launch;
pub(crate) mod log;
pub(crate) mod processors;
pub(crate) mod shared_crews;
pub(crate) mod shared_thread;
pub(crate) mod sole;
#[cfg(feature = "tracing")]
pub(crate) mod span;
#[cfg(any(feature = "jobs", feature = "pool"))]
mod supervisor;
pub(crate) mod wait_budget;

#[cfg(any(feature = "jobs", feature = "pool"))]
pub use error::RunError;
#[cfg(any(feature = "jobs", feature = "pool"))]
pub(crate) use launch::{ThreadSettings, thread_setters};
#[cfg(any(feature = "jobs", feature = "pool"))]
pub(crate) use supervisor::{
    Errand, KEEP_ALIVE, MAX_TERM, OwnSeat, PATIENCE, ThreadSupervisor, Watchdog,
};
