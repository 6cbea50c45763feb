//! The data behind the handles of users. [`Leases`](super::Leases), [`Holder`](super::Holder), [`Lease`](super::Lease)
//! and the others are thin: each has a reference to one of these types. The last column names the files with their
//! methods.
//!
//! | data | one for each | methods |
//! |---|---|---|
//! | [`LeasesState`] | `Leases` and its clones | `holder_state` |
//! | [`HolderState`] | `Holder` and its clones | `holder_state` |
//! | [`Tenure`] | request, and the lease that it is granted | `tenure`, `renewal`, `end_watch`, `recorder`, `trace` |
//!
//! Each of them has a reference to the one above. In the other direction, a holder lists its tenures in a [`Roster`]
//! until they are over, and the leases find the holder of an id by a weak reference.

pub(super) mod end_watch;
pub(super) mod holder_state;
pub(super) mod lease_cell;
pub(super) mod renewal;
pub(super) mod roster;
pub(super) mod tenure;
pub(super) mod tenure_state;

use core::time::Duration;
use std::collections::BTreeMap;

use super::backend::{AnyTable, QueuePlace, RenewalTimer};
use super::report::ends::Readers;
use super::report::recordings::Recordings;
use super::state::lease_cell::LeaseCell;
use super::state::roster::Roster;
use super::time::reminder::Reminder;
use crate::id::HolderId;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::atomic::AtomicU64;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::{AtomicBool, AtomicU64 as Count};
use crate::sync::std_once::OnceLock;
use crate::sync::wakers::Wakers;
use crate::waiting::timers::Timer;

/// What the clones of a `Leases` and all its holders share.
pub(crate) struct LeasesState<K: Key> {
    pub(crate) table: Arc<dyn AnyTable<K>>,
    /// The table knows requests by ids. This finds the holder of an id.
    pub(crate) ids: Lock<Ids<K>>,
    /// The readers of [`Leases::ends`](super::Leases::ends).
    pub(crate) readers: Readers<K>,
    /// How many leases had expired before their holders dropped them.
    pub(crate) overruns: Count,
    /// No more leases are granted.
    pub(crate) is_closed: AtomicBool,
    /// The recordings that [`Leases::record`](super::Leases::record) has begun.
    pub(crate) recordings: Recordings<K>,
}

/// The holder that uses an id, and the index of its request in the holder's [`Roster`].
pub(crate) type Ids<K> = BTreeMap<HolderId, (Weak<HolderState<K>>, usize)>;

/// What the clones of a `Holder` and its requests and leases share.
pub(crate) struct HolderState<K: Key> {
    pub(crate) table: Arc<dyn AnyTable<K>>,
    pub(crate) leases: Arc<LeasesState<K>>,
    pub(crate) name: Arc<str>,
    pub(crate) terms: Terms,
    /// The holder's requests and leases that are not over.
    pub(crate) roster: Lock<Roster<Arc<Tenure<K>>>>,
}

/// The times that follow from a holder's term.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    /// For how long the table grants and renews: ten eighths of the term.
    pub(crate) granted: Duration,
    /// A lease is valid for its holder until so many ticks before its deadline in the table: an eighth of the term.
    pub(crate) margin: u64,
    /// The margin as a duration.
    pub(crate) margin_time: Duration,
    /// A renewal moves the deadline if fewer ticks than this are left until it: the term and the margin.
    pub(crate) enough: u64,
    /// The time between two renewals in the background: a third of the term.
    pub(crate) third: u64,
}

/// One request of a holder, and the lease that it is granted. All handles of the lease share it.
pub(crate) struct Tenure<K: Key> {
    pub(crate) holder: Arc<HolderState<K>>,
    pub(crate) key: K,
    /// The index in the holder's [`Roster`], or [`UNLISTED`].
    pub(crate) roster_index: Count,
    /// One more than the tick at which the lease was granted. 0: it was not renewed yet, so its deadline says when that
    /// was.
    pub(crate) began: Count,
    /// The lease in the table. It is written before the state says that it was granted.
    pub(crate) lease: LeaseCell<K>,
    /// The phase and the marks: see [`tenure_state`](super::state::tenure_state).
    pub(crate) state: AtomicU64,
    /// Made when it is first needed: most leases are granted, renewed and released without it.
    pub(crate) extras: OnceLock<Box<Lock<Extras>>>,
}

/// Stands in [`Tenure::roster_index`] for a lease that is not on its holder's list.
pub(crate) const UNLISTED: u64 = u64::MAX;

/// The parts of a tenure that few leases need. What is in here is cleaned up at the end.
#[derive(Default)]
pub(crate) struct Extras {
    /// Where the request queues, unless its future is looking just now.
    pub(crate) queued_at: Option<QueuePlace>,
    /// The leases were closed, and the request left the queue. Its future may never be polled again.
    pub(crate) has_left: bool,
    /// Of futures that wait for the end of the lease, or for its revocation.
    pub(crate) wakers: Wakers,
    /// The lease is renewed in the background until this tick.
    pub(crate) renewed_until: u64,
    /// The timer for the next renewal in the background.
    pub(crate) renewal: Reminder<(), RenewalTimer>,
    /// The timer by which the table's sweeper checks whether the lease is over.
    pub(crate) check: Reminder<u64, Timer>,
}
