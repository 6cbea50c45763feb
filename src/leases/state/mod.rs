//! The data behind the public handles, and the [`seam`] to what grants the leases.
//!
//! | data | one for each | files |
//! |---|---|---|
//! | [`LeasesState`] | `Leases` and its clones | `leases`, `anchor`, `rosters`, `directory`, `shrink` |
//! | [`HolderState`] | `Holder` and its clones, or lane of a contended one | `holder`, `roster` |
//! | [`Tenure`] | request, and the lease that it is granted | declared in `holder`; its methods are in `tenure/` |
//! | [`Grant`](grant::Grant) | granted lease, as its backend keeps it | `grant`, `remote_grant`, `unshared`, `loss_alarm` |
//! | [`Occupant`](occupant::Occupant) | reference to a tenure that was found through a cell of the index | `occupant` |
//!
//! A tenure keeps its holder alive, and a holder its leases. In the other direction, each can list those below it.

mod anchor;
pub(super) mod directory;
pub(super) mod grant;
pub(super) mod holder;
mod leases;
pub(super) mod loss_alarm;
pub(super) mod occupant;
pub(super) mod remote_grant;
pub(super) mod roster;
mod rosters;
pub(super) mod seam;
mod shrink;
pub(super) mod tenure;
pub(super) mod unshared;

pub(super) use anchor::{Anchored, Anchors};
pub(super) use holder::{HolderState, Tenure};
pub(super) use leases::{IfExpired, LeasesState};
pub(super) use tenure::storage::WeakTenure;
