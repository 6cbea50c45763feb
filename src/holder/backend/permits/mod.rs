//! The in-process backend for permits and for shared and exclusive leases.
//!
//! A word of the table has room for one holder, so these leases live in a `PermitTable`
//! [beside it](crate::engine::permit_host), in shards with a lock each. They use the table's clock, sweeper and limits on
//! terms. Every decision is made under the lock, and no method of a user's key runs there.
//!
//! | file | job |
//! |---|---|
//! | `pools` | a key's holders and queue, and the rule for admitting one more |
//! | `shard` | the grants, waiters and deadlines of some keys |
//! | `table` | the locks and timers around the shards, and finding a key |
//! | `requests` | granting and queueing; the views and revocations by key |
//! | `keeper` | checking, renewing and releasing |

mod keeper;
mod pools;
mod requests;
mod shard;
mod table;

pub(crate) use self::requests::source;
