//! What most users see: `Leases` grant, a `Holder` requests, and its work keeps a `Lease`.
//!
//! Most files here are the public handles. To follow a lease, read `acquire`, then `state/tenure`.
//!
//! | folder | what is in it |
//! |---|---|
//! | `state` | the data behind the handles, and in `state/backend` the seam to what grants the leases |
//! | `backend` | the in-process backends |
//! | `short` | the fast path: an index of held keys in front of the table |
//! | `remote` | everything about leases that span processes |
//! | `permits` | permits, and shared and exclusive leases |
//! | `report` | ends, holdings, deadlocks and recordings |

mod acquire;
mod acquire_all;
mod backend;
mod builder;
mod composite;
mod deadline;
mod ended;
mod error;
mod flags;
mod for_patterns;
mod grant;
#[expect(
    clippy::module_inception,
    reason = "a folder for the holder's side, and a file for the holder"
)]
mod holder;
mod kept;
mod keyed_lock;
mod lease;
mod leases;
mod name;
pub mod permits;
mod remote;
mod reply;
mod report;
mod role;
mod short;
mod shutdown;
mod state;
#[cfg(feature = "tokio")]
mod tokio;
mod unshared;
mod watch;

pub(crate) use crate::sync::block_on::{block_on, block_until};
pub(crate) use crate::sync::wake::wake_all;
pub(crate) use crate::sync::waker_set::Wakers;
pub(crate) use crate::time::{Timeout, Timer};
pub(crate) use keyed_lock::LockLease;
pub(crate) use lease::Renewed;
pub(crate) use remote::replies::Grants;
pub(crate) use remote::scope::{Connection, Query, Scope, Shadow};
pub(crate) use shutdown::{Listener, Phase};
pub(crate) use state::STOPPED_AT;

pub use acquire::Acquire;
pub use acquire_all::{AcquireAll, AcquireArray};
pub use builder::LeasesBuilder;
pub use ended::Ended;
pub use error::{AcquireError, Cause, Lost, RevokeError, Unreachable};
pub use holder::Holder;
pub use lease::Lease;
pub use leases::Leases;
pub use reply::Reply;
pub use report::deadlock::Deadlock;
pub use report::end::End;
pub use report::ends::Ends;
pub use report::holdings::Holding;
pub use watch::Watch;
