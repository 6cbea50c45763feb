//! The operations on leases.
//!
//! A lease is one 64-bit word, in a slot of a page. Every change is a CAS of that word, in `Slot::transition`.
//!
//! Each call below first tries a *peek*: an optimistic operation on one page, like a seqlock read. If it finds something
//! unusual, it starts again under a *pin*, which is [slower, but can do everything](#peeks-and-pins).
//!
//! # A grant, a rejection or a takeover
//!
//! 1. `acquire` in [`acquire`] hashes the key and finds the slot of a 64-bit integer in a peek. `acquire_linked` finds any other.
//! 2. `decide` in [`grant`] checks the slot's word. If it has a valid lease, the request is rejected.
//! 3. If the slot is vacant or its lease has expired, `win_slot` makes the CAS to the new lease, and schedules its expiry. So a
//!    takeover is a grant that starts from another word. `finish_grant` stores the holder and returns the handle.
//! 4. Otherwise `acquire_in` repeats `attempt` under a pin. That is needed if the lease has waiters, its expiry is reported, the
//!    slot cannot be granted again, the page is being replaced, or another thread has won the CAS.
//!
//! A new key is first [inserted](insert), under a pin. `grant_new` in [`new_key`] inserts an integer together with its lease.
//!
//! # A renewal
//!
//! 1. `renew` in [`renew`] peeks at the handle's slot, and checks that it still has the handle's word.
//! 2. `renew_peeked` makes the CAS to the later deadline. The timer wheel is not touched.
//! 3. If the lease has moved or changed, `renew_pinned` searches for it, and `renew_found` decides.
//!
//! # A release
//!
//! 1. `release_fast` in [`release`] peeks at the handle's slot, and makes the CAS to a vacant word.
//! 2. If its page was replaced, `release_peeked` in [`by_grant`] does that in the successor.
//! 3. If the lease has waiters or its end is reported, `release_found` ends it under a pin. It then
//!    [hands the key over](hand_over), and emits the [event](report).
//!
//! # A call by key and token
//!
//! 1. `peek_by_key` in [`by_key`] finds the key's slot as a request does, and checks that its latest grant has the token.
//! 2. `renew_peeked` or `release_valid` makes the CAS.
//! 3. Otherwise the call searches again under a pin, and `renew_found` or `release_found` decides, as for a handle.
//!
//! # An expiry
//!
//! A lease expires when the clock passes the deadline in its word, without any store. The first thread to find that ends it:
//!
//! - The next request for the key takes it over, as above.
//! - The sweeper, if the table has one, takes the page from the timer wheel in [`sweep`]. `scan` in [`visit`] then ends each
//!   expired lease of that page with a CAS, and schedules the page again.
//! - A page [replacement](replace) may leave it behind. A lease with waiters is [handed over](hand_over) instead.
//!
//! # Peeks and pins
//!
//! Pages are replaced and their memory is reused, so an operation protects its page with a hazard pointer, in one of three ways:
//!
//! | | Fence | May read | Begins in |
//! |---|---|---|---|
//! | a **peek** | only when the thread moves to another page | atomics, which a CAS or a second load of the word validates | `begin_peek` |
//! | a [**linked peek**](linked) | always; the next peek there needs none | all of one page, including its keys | `begin_linked_peek` |
//! | a **pin** | for each page | any pages, which it may also replace | `pin` |
//!
//! Rare calls, such as `revoke`, always pin. `inspect` takes the steps of a linked peek with a pin's hazard pointer.
//!
//! # The files
//!
//! Their comments use the terms of `docs/internals/protocol.md` (*stamp*, *life*, *floor*, *draft*, *bury*), and cite its
//! invariants by number, as in "invariant P8". That page also has the proofs.
//!
//! The operations are methods of two types: `Shard`, for what concerns one shard, and `Engine`, which all handles of a table
//! share. A method calls only methods of files that stand further up in this list:
//!
//! 1. [`report`]: the report of an end, made from the slot in which the lease is
//! 2. [`shard`]: a shard, and the context of an operation
//! 3. [`replace`], [`merge`]: replacing a page; replacing two by one
//! 4. [`insert`]: finding the slot of a key, and making one
//! 5. [`state`], [`linked`]: the parts of a table, which all its handles share; peeks and pins
//! 6. [`hand_over`]: ending a lease in favour of the next waiter
//! 7. [`grant`], [`new_key`]: granting one slot, or rejecting the request; inserting a key with its first lease
//! 8. [`evict`], [`find`], [`acquire`]: making room in a full table; finding or inserting a key; the requests
//! 9. [`reacquire`]: granting a resource to the holder that has it already
//! 10. [`hold`], [`renew`], [`release`], [`by_grant`]: what a holder does with its lease: check, renew, release
//! 11. [`inspect`]: what other holders can do with a lease: inspect it, and revoke it
//! 12. [`visit`], [`sweep`], [`sweeper_thread`]: ending expired leases, and evicting idle resources
//! 13. [`subscribe`]: subscribing to the ends of leases
//! 14. [`wait`]: joining a queue, checking whether the resource was granted, leaving
//! 15. [`first_try`], [`permit_host`]: what only `Leases` need
//! 16. [`by_key`], [`sessions`]: renewing and releasing by key and token, and the leases of `Sessions`
//! 17. [`stats`], [`waiters`]: the metrics, and who waits for what
//! 18. [`shrink`]: giving memory back, and counting it

pub(crate) mod acquire;
pub(crate) mod by_grant;
pub(crate) mod by_key;
pub(crate) mod evict;
pub(crate) mod find;
#[cfg(feature = "leases")]
pub(crate) mod first_try;
pub(crate) mod grant;
pub(crate) mod hand_over;
pub(crate) mod hold;
pub(crate) mod insert;
pub(crate) mod inspect;
pub(crate) mod linked;
pub(crate) mod merge;
pub(crate) mod new_key;
#[cfg(feature = "leases")]
pub(crate) mod permit_host;
pub(crate) mod reacquire;
pub(crate) mod release;
pub(crate) mod renew;
pub(crate) mod replace;
pub(crate) mod report;
#[cfg(feature = "sessions")]
pub(crate) mod sessions;
pub(crate) mod shard;
pub(crate) mod shrink;
pub(crate) mod state;
pub(crate) mod stats;
pub(crate) mod subscribe;
pub(crate) mod sweep;
pub(crate) mod sweeper_thread;
pub(crate) mod visit;
pub(crate) mod wait;
pub(crate) mod waiters;
