//! Keyed semaphores and read-write locks, with a TTL per holder.
//!
//! Start with [`Holder::permit`](crate::Holder::permit), or with [`Holder::shared`](crate::Holder::shared) and
//! [`Holder::exclusive`](crate::Holder::exclusive). The [manual](crate::docs::permits) covers fencing, fairness and limits.

// The backend is `backend` in process, and `remote/gate` for a grantor.

mod backend;
mod fenced;
mod held;
mod owners;
mod request;

pub use self::fenced::{FencedSlots, SlotToken};
pub use self::held::{Permit, SharedLease};
pub(crate) use self::request::AcquireLock;
pub use self::request::{AcquireExclusive, AcquirePermit, AcquireShared};
pub use crate::fence::SharedToken;
pub use crate::leases::common::role::{MAX_PERMITS, MAX_REMOTE_HOLDERS, Mode};
