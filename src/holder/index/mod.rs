//! The index of short leases: the fast path of `Leases` and of the keyed locks.
//!
//! The table indexes every key that was used lately, so most requests pay for a cache miss or an insertion there. But most
//! leases end within microseconds. Such a lease stays in its holder's roster, a small index of held keys points to it, and
//! its waiters queue behind it. It is *promoted* to the table only if it is in the way of other keys, or lasts for long.
//!
//! | step | with keys | without keys, compiled once |
//! |---|---|---|
//! | grant and release a free key | `fast_path` | `buckets`, `short_lease` |
//! | wait for a held key, and hand it over | `contention` | `queue` |
//! | readers and writers of a lock | `rw_lock` | `short_lock` |
//!
//! `docs/internals/short-leases.md` has the protocol and why it is right.

pub(super) mod buckets;
pub(super) mod contention;
pub(super) mod fast_path;
pub(super) mod queue;
mod rw_lock;
pub(super) mod short_lease;
pub(super) mod short_lock;
