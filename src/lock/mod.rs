//! Keyed locks that never expire, and can report a guard that is held too long.
//!
//! [`KeyedLock`] replaces a map of mutexes, and [`KeyedRwLock`] a map of read-write locks. [`LockedMap`] also stores
//! a value for each key. All serve threads and tasks.
//!
//! ```
//! use leasehold::KeyedLock;
//!
//! static INVOICES: KeyedLock<u64> = KeyedLock::new();
//!
//! let guard = INVOICES.lock(42).wait(); // In a task: `.await`
//! assert!(INVOICES.try_lock(42).is_none());
//! drop(guard);
//! assert!(INVOICES.is_empty());
//! ```
//!
//! [The manual](crate::docs::lock) covers reports, fairness, limits and testing.

// A lock is one holder of private `Leases` whose clock is frozen, so a guard is a lease that never expires. Timeouts
// and reports use a second clock, which runs.

mod error;
mod guard;
mod handle;
mod inner;
mod map;
mod monitor;
mod report;
mod request;
mod several;
mod ticker;
mod time;
mod unwind;
mod values;

pub use error::LockError;
pub use guard::{Guard, ReadGuard, WriteGuard};
pub use handle::{KeyedLock, KeyedRwLock};
pub use map::{LockedMap, ValueGuard};
pub use report::Report;
pub use request::{LimitedRequest, Request};
