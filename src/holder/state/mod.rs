//! The data behind the public handles.
//!
//! | data | one for each | files |
//! |---|---|---|
//! | [`LeasesState`] | `Leases` and its clones | `leases`, `rosters` |
//! | [`HolderState`] | `Holder` and its clones, or lane of a contended one | `holder`, `roster` |
//! | [`Tenure`] | request, and the lease that it is granted | `tenure`, `tenure_state`, `lease_cell`; by phase `request`, `renewal`, `end_watch`; hooks in `record`, `trace` |
//!
//! Each keeps the one above alive, and can list those below, so the files of this folder form one unit. No lock is held
//! while the table is used or the user's code runs: wakers, and the methods of keys.

mod end_watch;
mod holder;
mod lease_cell;
mod leases;
mod record;
mod renewal;
mod request;
mod roles;
mod roster;
mod rosters;
mod tenure;
pub(super) mod tenure_state;
#[cfg(feature = "tracing")]
mod trace;

pub(super) use holder::HolderState;
pub(super) use leases::LeasesState;
pub(super) use tenure::{Tenure, WeakTenure};
