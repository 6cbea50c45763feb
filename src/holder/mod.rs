//! What most users see: `Leases` grant, a `Holder` requests, and its work keeps a `Lease`.
//!
//! Begin with `shared`, which has the data. Then follow a lease: `acquire` requests it, `renewal` keeps it, and
//! `tenure` ends it.
//!
//! | files | what is in them |
//! |---|---|
//! | `leases`, `holder`, `acquire`, `acquire_all`, `lease`, `watch`, `ended`, `reply` | the handles of users |
//! | `shared` | the data behind the handles |
//! | `tenure_state`, `roster`, `lease_cell`, `wakers`, `reminder` | the parts of that data |
//! | `holder_state`, `tenure`, `renewal`, `end_watch` | its methods |
//! | `ends`, `recorder`, `recordings`, `trace`, `holdings`, `deadlock` | what is reported of leases |
//! | `any_table` | what this folder needs of a lease table, whatever its hasher and clock are |
//! | `remote`, `unshared` | tables for leases of a grantor elsewhere, and for leases that nothing else can want |
//! | `renewals`, `sleep` | the thread that renews leases in the background, and waiting by the clock of the leases |

mod acquire;
mod acquire_all;
mod backend;
mod ended;
mod error;
#[expect(
    clippy::module_inception,
    reason = "a folder for the holder's side, and a file for the holder"
)]
mod holder;
mod lease;
mod leases;
mod reply;
mod report;
mod state;
mod time;
mod watch;

pub(crate) use crate::sync::wakers::{Wakers, block_on, block_until, wake_all};
pub(crate) use time::reminder::Reminder;
pub(crate) use time::sleep::Sleep;

pub use acquire::Acquire;
pub use acquire_all::AcquireAll;
pub use ended::Ended;
pub use error::{AcquireError, Cause, Lost, RevokeError, Unreachable};
pub use holder::Holder;
pub use lease::Lease;
pub use leases::Leases;
pub use reply::Reply;
pub use report::deadlock::Deadlock;
pub use report::ends::{End, Ends};
pub use report::holdings::Holding;
pub use watch::Watch;
