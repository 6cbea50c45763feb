//! The in-process backend for permits and for shared and exclusive leases.
//!
//! A word of the table has room for one holder, so these leases live [beside it](crate::table::engine::permit_host).
//! `docs/internals/permits.md` explains the design.
//!
//! | file | job |
//! |---|---|
//! | `waiters` | the requests that wait, and the FIFO queues that link them |
//! | `semaphores` | a key's holders and queue, and the rule for admitting one more |
//! | `deferred` | the wakers and keys that wait for a shard's lock to be released |
//! | `shard` | the grants, waiters and deadlines of some keys |
//! | `table` | the locks and timers around the shards, and finding a key |
//! | `requests` | granting and queueing; the views and revocations by key |
//! | `keeper` | checking, renewing and releasing |
//! | `adoption` | the readers and writers of a keyed lock that began in the index |

mod adoption;
mod deferred;
mod keeper;
mod requests;
mod semaphores;
mod shard;
mod table;
mod waiters;

pub(crate) use self::requests::source;
