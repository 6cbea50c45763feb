//! Short leases: the fast path of `Leases`.
//!
//! The table indexes every key that was used lately, so most requests pay for a cache miss or an insertion there. But most
//! leases end within microseconds. Such a lease stays in its holder's roster, a small [`index`] of held keys points to it,
//! and its waiters [`queue`] behind it. It is [*promoted*](lease) to the table only if it is in the way of other keys, or
//! lasts for long.
//!
//! `docs/internals/short-leases.md` has the protocol and why it is right.

pub(super) mod index;
pub(super) mod lease;
pub(super) mod lock;
pub(super) mod queue;
