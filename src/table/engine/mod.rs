//! The operations on leases, one file each.
//!
//! They are methods of two types: `Shard`, for what concerns one shard, and `Engine`, which all handles of a table
//! share. A method calls only methods of files that stand further up in this list:
//!
//! 1. [`report`]: the report of an end, made from the slot in which the lease is
//! 2. [`shard`]: a shard, and the context of an operation
//! 3. [`replace`]: replacing a page
//! 4. [`insert`]: finding the slot of a key, and making one
//! 5. [`state`]: the parts of a table, which all its handles share
//! 6. [`hand_over`]: ending a lease in favour of the next waiter
//! 7. [`grant`], [`new_key`]: granting one slot, or refusing it; inserting a key with its first lease
//! 8. [`acquire`]: acquiring by key, and by a resource that was looked up
//! 9. [`reacquire`]: granting a resource to the holder that has it already
//! 10. [`hold`], [`by_grant`]: what a holder does with its lease: check, renew, release
//! 11. [`inspect`]: what other holders can do with a lease: inspect it, and revoke it
//! 12. [`visit`], [`sweep`], [`sweeper_thread`]: ending expired leases, and evicting idle resources
//! 13. [`subscribe`]: subscribing to the ends of leases
//! 14. [`wait`]: joining a queue, checking whether the resource was granted, leaving
//! 15. [`first_try`], [`permit_host`]: what only `Leases` need
//! 16. [`by_key`], [`bound`]: renewing by key and token, and the leases of `Sessions`
//! 17. [`stats`], [`waiters`]: the metrics, and who waits for what

pub(crate) mod acquire;
pub(crate) mod bound;
pub(crate) mod by_grant;
pub(crate) mod by_key;
pub(crate) mod first_try;
pub(crate) mod grant;
pub(crate) mod hand_over;
pub(crate) mod hold;
pub(crate) mod insert;
pub(crate) mod inspect;
pub(crate) mod linked;
pub(crate) mod new_key;
pub(crate) mod permit_host;
pub(crate) mod reacquire;
pub(crate) mod release;
pub(crate) mod renew;
pub(crate) mod replace;
pub(crate) mod report;
pub(crate) mod shard;
pub(crate) mod state;
pub(crate) mod stats;
pub(crate) mod subscribe;
pub(crate) mod sweep;
pub(crate) mod sweeper_thread;
pub(crate) mod visit;
pub(crate) mod wait;
pub(crate) mod waiters;
