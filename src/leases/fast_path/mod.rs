//! The fast path of `Leases` and of the keyed locks: requests that the [index](super::index) serves without the table.
//!
//! The table indexes every key that was used lately, so most requests pay for a cache miss or an insertion there. The index
//! has only the keys that are held. An *indexed* lease stays in its holder's roster, a cell of the index points to it, and
//! its waiters queue behind it.
//!
//! | file | serves |
//! |---|---|
//! | `acquire` | a request for a free key |
//! | `release` | a valid, unwatched lease that was granted without waiting, and never looked up. Any other ends in `state/tenure/end.rs` |
//! | `contention` | a request for a held key, until it has joined the queue |
//! | `waiter` | that request from then on: it collects its lease, or leaves |
//! | `rw_lock` | the readers and writers of a lock |
//!
//! `docs/internals/index.md` defines the terms, and explains why the protocol is correct.

pub(super) mod acquire;
pub(super) mod contention;
pub(super) mod release;
pub(super) mod rw_lock;
pub(super) mod waiter;
