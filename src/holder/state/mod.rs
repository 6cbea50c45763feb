//! The data behind the public handles.
//!
//! | data | one for each | files |
//! |---|---|---|
//! | [`LeasesState`] | `Leases` and its clones | `leases`, `anchor`, `directory` |
//! | [`HolderState`] | `Holder` and its clones, or lane of a contended one | `holder`, `roster` |
//! | [`Tenure`] | request, and the lease that it is granted | `tenure`, `marks`, `lease_cell`; hooks in `record`, `trace` |
//!
//! Each keeps the one above alive, and can list those below, so the files of this folder form one unit. The traits in
//! [`backend`] connect it to what grants the leases.

mod anchor;
pub(super) mod backend;
pub(super) mod contention;
mod directory;
mod holder;
mod lease_cell;
mod leases;
pub(super) mod marks;
mod record;
mod roster;
mod rw_lock;
mod tenure;
#[cfg(feature = "tracing")]
mod trace;
mod watching;

pub(super) use anchor::{Anchored, Anchors};
pub(super) use holder::HolderState;
pub(super) use leases::LeasesState;
pub(crate) use tenure::STOPPED_AT;
pub(super) use tenure::{Start, Tenure, WeakTenure};
