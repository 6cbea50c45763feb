//! The index of short leases, as a data structure. It knows hashes and the addresses of roster slots, but no keys, holders
//! or tenures. The [fast path](super::fast_path) runs the protocol on it.
//!
//! | file | contents |
//! |---|---|
//! | `buckets` | the cells that point to leases, the counts of the table's users, and the tokens |
//! | `short_lease` | a lease in a cell, and its promotion to the table |
//! | `queue` | the waiters behind such a lease, and the hand-over |
//! | `short_lock` | a reader or writer in a cell |

pub(super) mod buckets;
pub(super) mod queue;
pub(super) mod short_lease;
pub(super) mod short_lock;
