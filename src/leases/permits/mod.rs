//! Keyed semaphores and read-write locks, with a TTL per holder.
//!
//! Start with [`Holder::permit`](crate::Holder::permit) for a semaphore, or with [`RwLeases`](crate::RwLeases) for
//! readers and writers. The [manual](crate::docs::permits) covers fencing, fairness and limits.
//!
//! # Remote backends
//!
//! A [remote backend](crate::docs::distributed) stores ordinary leases under `permit/KEY/SLOT`, `permit/KEY/gate`,
//! `shared/KEY/SLOT` and `shared/KEY/gate`. Avoid these names for plain leases. Keys other than `String` need
//! [`Grantor::key_text`](crate::grantor::Grantor::key_text), which PostgreSQL has. The derived key is up to 12 bytes
//! longer, and a reader's name 9, which counts against the backend's limits.
//!
//! On PostgreSQL, an uncontended request takes one round trip, and concurrent ones share it. Requests wait in the gate's
//! queue. In a transaction, pass `as_lease()` to `guard`.
//!
//! A backend without `Grantor::pools` is [slower](crate::grantor#pools). On every remote backend, `permit(..).if_free()`
//! skips the gate, so it can take a slot before a waiter reaches it.

// The backend is `backend` in process, and `remote/gate` for a grantor.

mod backend;
mod fenced;
mod held;
pub(super) mod owners;
pub(super) mod request;

pub use self::fenced::{FencedSlots, SlotToken};
pub use self::held::{Permit, SharedLease};
pub(crate) use self::request::AcquireLock;
pub use self::request::{AcquireExclusive, AcquirePermit, AcquireShared};
pub use crate::fence::SharedToken;
pub use crate::leases::common::role::{MAX_PERMITS, MAX_REMOTE_HOLDERS, Mode};
