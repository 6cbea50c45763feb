//! Leases for threads, tasks and actors: one worker at a time has each resource, as long as it makes progress.
//!
//! If a worker hangs with a lock, the others wait until the program is restarted. A lease ends by itself: it lasts for
//! one *term* after the work last renewed it, and then the next worker gets it. Every lease has a *fencing token*,
//! larger than that of every earlier lease on the same resource. What the lease protects refuses a smaller token, and
//! with it the late write of a worker that was only slow.
//!
//! ```
//! use leasehold::{Fenced, Leases};
//! use std::time::Duration;
//!
//! let leases = Leases::new();
//! let report = Fenced::new(String::new()); // Refuses the write of a holder that comes too late.
//!
//! let me = leases.holder("worker 7", Duration::from_secs(30)); // Who holds, and for which term.
//! let mut lease = me.acquire("report").wait()?; // In a task: `.await?`
//! for part in ["one ", "two "] {
//!     report.write(lease.renew()?, |text| text.push_str(part))?; // Another term, and the token; or stop.
//! }
//! assert_eq!(report.into_inner(), "one two ");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | to | use |
//! |---|---|
//! | get a lease, keep it, and learn why it ended | [`Leases`], [`Holder`], [`Lease`] |
//! | look at a lease from another thread or task | [`Watch`], [`Ended`], [`Ends`] |
//! | refuse the writes of late holders | [`Fence`], [`Fenced`] |
//! | choose a term | [`PauseMonitor`] |
//! | see who holds what, how near leases are to being lost, and what happened | [`Leases::holdings`], [`Leases::stats`], [`Recording`] |
//! | use the table of leases directly on hot paths, or with your own clock and hasher | [`table`] |
//! | share leases with other processes | [`Leases::on`], [`grantor`] |
//! | move the time in tests | [`ManualClock`](clock::ManualClock) |
//!
//! Begin with the [guide](docs::guide), [keeping a lease](docs::holding) and [what goes wrong](docs::mistakes).
//! [All pages](docs).
//!
//! # Features
//!
//! | feature | |
//! |---|---|
//! | `tracing` | events when leases expire, are revoked or are taken over |
//! | `metrics` | figures for the recorder of the `metrics` crate |
//! | `serde` | ids, figures and reports can be serialised |
//!
//! # What is not promised
//!
//! If a worker is suspended and its lease ends meanwhile, nothing can prevent the worker from going on when it resumes.
//! The token makes that harmless, if what the lease protects checks it. Leases are shared within one process, unless a [`grantor`] elsewhere grants them.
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

pub use events::subscription::RecvTimeoutError;
pub use fence::{Fence, Fenced, StaleToken};
pub use holder::{
    Acquire, AcquireAll, AcquireError, Cause, Deadlock, End, Ended, Ends, Holder, Holding, Lease,
    Leases, Lost, Reply, RevokeError, Unreachable, Watch,
};
pub use id::Token;
pub use monitor::metrics;
pub use monitor::pauses::PauseMonitor;
pub use monitor::recording::Recording;
pub use patterns::{claims, leadership, reads, registry, shards};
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
