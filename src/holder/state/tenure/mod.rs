//! The life of a lease, from its request to its release.
//!
//! A *tenure* is one request and the lease that it is granted. Its [state](marks) is one word:
//!
//! ```text
//! asking (queued or not) --> held --> ended, with a cause --> settled
//!    `------------------------------------^
//! ```
//!
//! | files | step |
//! |---|---|
//! | `request` | asking, queueing and the grant |
//! | `renewal`, `revocation` | while the lease is held |
//! | `end` | the cause, the release, and settling |
//! | `watching` | the timers, for watchers and background renewals |
//! | `marks`, `lease_cell`, `storage`, `accessors` | the data |
//! | `record`, `trace` | hooks for recordings and `tracing` |
//!
//! No lock is held while a backend is called or the user's code runs: wakers, and the methods of keys.

mod accessors;
mod end;
pub(in crate::holder) mod lease_cell;
pub(in crate::holder) mod marks;
mod record;
mod renewal;
mod request;
mod revocation;
pub(super) mod storage;
#[cfg(feature = "tracing")]
mod trace;
mod watching;
