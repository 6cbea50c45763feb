//! What most users see: `Leases` grant, a `Holder` requests, and its work keeps a `Lease`. `rw_leases` wraps
//! them for readers and writers.
//!
//! The folders are layers, top first. `tests/tidy` checks that imports and method calls run downwards. The terms are
//! defined in `docs/internals/index.md`.
//!
//! | folder | contents |
//! |---|---|
//! | `table`, `permits`, `remote` | three ways to grant, each behind the traits of `state/seam.rs` |
//! | `report` | holdings and deadlocks. It is beside those three, and reaches them only through the same traits |
//! | `api` | the public handles and futures |
//! | `fast_path` | the fourth way to grant: in the index in front of the table, which `api` calls without a trait |
//! | `state` | the data behind the handles, the life of a request, and the seam |
//! | `index` | the cells and queues of indexed leases, which know no keys |
//! | `common` | errors, and small parts that know no request |

mod api;
mod common;
mod fast_path;
mod index;
pub mod permits;
#[cfg(feature = "distributed")]
mod remote;
mod report;
mod rw_leases;
mod state;
mod table;
mod unwind;

#[cfg(feature = "jobs")]
pub(crate) use api::composite::yield_once;
pub(crate) use api::keyed_lock::LockLease;
#[cfg(feature = "values")]
pub(crate) use common::shutdown::{Listener, Phase};
pub(crate) use fast_path::acquire::STOPPED_AT;
#[cfg(feature = "patterns")]
pub(crate) use remote::{
    named::prefix,
    replies::Grants,
    scope::{Connection, Query, Scope, Shadow},
};
#[cfg(feature = "jobs")]
pub(crate) use state::loss_alarm::{LossAlarm, LossAlarms};

pub use api::acquire::Acquire;
pub use api::acquire_all::{AcquireAll, AcquireArray};
pub use api::builder::LeasesBuilder;
pub use api::ended::Ended;
pub use api::holder::Holder;
pub use api::lease::Lease;
pub use api::leases::Leases;
pub use api::watch::Watch;
pub use common::end_event::End;
pub use common::ends::Ends;
pub use common::error::{AcquireError, Cause, Lost, RevokeError, Unreachable};
pub use common::reply::Reply;
pub use permits::request::RwHolder;
pub use report::deadlock::Deadlock;
pub use report::holdings::Holding;
pub use rw_leases::RwLeases;
#[cfg(leasehold_loom)]
pub use state::directory::modelled::DirectoryModel;
