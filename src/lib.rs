//! Leases for threads and async tasks: keyed locks with a TTL and fencing tokens, built on a lock-free table.
//!
//! A worker that hangs while holding a mutex blocks the others forever. A lease expires one *term* (its TTL) after the
//! last renewal (its heartbeat), and passes to the next waiter. Each lease carries a *fencing token* larger than all
//! earlier ones for its resource, so the resource can reject a slow worker's late write once a successor has presented
//! its token.
//!
//! ```
//! use leasehold::{Fenced, Leases};
//! use std::time::Duration;
//!
//! let leases = Leases::new();
//! let report = Fenced::new(String::new()); // Checks the token of every write.
//!
//! let me = leases.holder("worker 7", Duration::from_secs(30));
//! let mut lease = me.acquire("report").wait()?; // In async code: `.await?`
//! for part in ["one ", "two "] {
//!     let token = lease.renew()?; // Fails if the lease was lost.
//!     report.write(token, |text| text.push_str(part))?;
//! }
//! assert_eq!(report.into_inner(), "one two ");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | For | See |
//! |---|---|
//! | Acquiring and renewing leases | [`Leases`], [`Holder`], [`Lease`] |
//! | Values that only a key's lease can change | [`LeasedMap`] |
//! | Single flight | [`Flights`] |
//! | Observing a lease from another thread or task | [`Watch`], [`Ended`], [`Ends`] |
//! | Rejecting late writes | [`Fenced`], [`Fence`] |
//! | Semaphores and read-write locks | [`permits`] |
//! | A thread pool that survives hung work | [`Pool`] |
//! | Job queues | [`claims`], [`runner`] |
//! | Leader election | [`leadership`] |
//! | Service discovery | [`registry`] |
//! | Shard assignment | [`shards`] |
//! | Read leases | [`reads`] |
//! | Distributed locks | [`Leases::on`], [`grantor`] |
//! | Choosing a term | [`PauseMonitor`] |
//! | Metrics and diagnostics | [`Leases::stats`], [`Leases::holdings`], [`Recording`] |
//! | Hot paths, custom clocks and hashers | [`table`] |
//! | Testing without sleeping | [`clock::ManualClock`] |
//!
//! Start with the [guide](docs::guide), the first page of the [manual](docs).
//!
//! # Feature flags
//!
//! | Feature | Provides |
//! |---|---|
//! | `tracing` | events for expired, revoked and taken-over leases |
//! | `metrics` | an exporter for the `metrics` crate |
//! | `serde` | serialisation of ids, statistics and reports |
//! | `tokio` | `Leases::on_tokio`, for tests with a paused clock. Using leases from tokio needs no feature |
//!
//! # Limits
//!
//! No lease can stop a paused worker from resuming after it expires, so safety depends on the protected resource
//! [checking tokens](docs::guide#fencing). Leases are local to one process unless you use a [backend](docs::places).
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    leasehold_shuttle,
    allow(clippy::large_enum_variant, reason = "shuttle's atomics are large")
)]

// The layers, from above. A file imports from its own folder or from a lower layer, and modules of one layer do not
// know each other. `tests/tidy` checks it. Where to begin: `engine/grant.rs`, with `docs/internals/protocol.md` beside it.
//
//  11  testing/    for tests: a cluster, a faulty network, a store, and a checker of histories
//  10  patterns/   claims, leadership, a registry, shards and read leases, built on the holder
//   9  holder/     what most users see: Leases, Holder, Lease
//   8  table/      the public face of the table: LeaseTable, Builder, LeaseGuard
//      grantor/    the contract with grantors elsewhere
//   7  monitor/    figures, recordings, who waits for whom, deadlocks, pauses of the process
//   6  engine/     the operations on leases, one file each: grant, hold, hand over, replace, sweep ...
//   5  waiting/    queues of requests that wait
//      expiry/     when the sweeper must look at which page
//   4  store/      the lock-free store: word, slot, page, directory
//      events/     reports of leases that ended
//   3  clock/      time
//      wheel/      a timer wheel
//      fence.rs    refusing late tokens
//      error.rs    what can go wrong
//   2  id.rs       HolderId, Token, TableId
//   1  sync/       atomics, locks, grace periods, parking, wakers: real ones or a model's
pub mod clock;
mod compat;
pub mod docs;
mod engine;
mod error;
mod events;
mod expiry;
mod fence;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
pub mod grantor;
mod holder;
mod id;
mod monitor;
mod patterns;
mod store;
mod sync;
pub mod table;
pub mod testing;
mod waiting;
#[doc(hidden)]
pub mod wheel;

#[doc(hidden)]
pub use compat::*;
pub use events::subscription::RecvTimeoutError;
pub use fence::{Fence, Fenced, StaleToken};
pub use holder::permits;
pub use holder::{
    Acquire, AcquireAll, AcquireArray, AcquireError, Cause, Deadlock, End, Ended, Ends, Holder,
    Holding, Lease, Leases, ListError, Lost, Reply, RevokeError, Unreachable, Watch,
};
pub use id::Token;
pub use monitor::metrics;
pub use monitor::pauses::PauseMonitor;
pub use monitor::recording::Recording;
pub use patterns::flights::{self, Flights};
pub use patterns::map::{self, LeasedMap};
pub use patterns::pool::{self, Pool};
pub use patterns::{OpenError, Value, claims, leadership, reads, registry, runner, shards};
#[cfg(leasehold_loom)]
#[doc(hidden)]
pub use store::directory::modelled::ShortcutModel;
pub use store::into_key::IntoKey;
pub use store::key::Key;
#[cfg(leasehold_loom)]
#[doc(hidden)]
pub use store::page::modelled::{Look, PageModel, Part};
#[cfg(leasehold_loom)]
#[doc(hidden)]
pub use sync::shared_thread::modelled::ModelJob;

/// Its examples are tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
