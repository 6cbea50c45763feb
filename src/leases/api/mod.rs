//! The public handles and futures. They keep their data in [`state`](super::state).
//!
//! | files | contents |
//! |---|---|
//! | `leases`, `builder`, `tokio`, `unshared`, `for_patterns` | `Leases`, and their in-process constructors |
//! | `shrink` | the memory of `Leases`: measuring it, and giving it back |
//! | `holder`, `acquire` | `Holder`, and the future of one request |
//! | `progress` | the result of a request's first step: its lease, or what is left to wait for |
//! | `acquire_all`, `attempts`, `key_order` | requests for several keys: their futures, how they acquire the keys, and in which order |
//! | `blocking` | the first attempt of such a request by a thread, which waits outside the queues |
//! | `acquired` | keeps the first leases of such a request idle while it waits for the next |
//! | `composite` | runs a request that consists of others, with one timeout |
//! | `lease`, `keyed_lock`, `watch` | a held lease: for its worker, as the guard of a lock, and for observers |
//! | `wait` | one call of `renew_until` |
//! | `ended`, `revoked` | futures for the end of a lease |
//! | `test_hooks` | constructors and queries that only this repository's tests have |

pub(super) mod acquire;
pub(super) mod acquire_all;
mod acquired;
pub(super) mod attempts;
mod blocking;
pub(super) mod builder;
pub(super) mod composite;
pub(super) mod ended;
mod for_patterns;
pub(super) mod holder;
mod key_order;
pub(super) mod keyed_lock;
pub(super) mod lease;
pub(super) mod leases;
pub(super) mod progress;
pub(super) mod revoked;
mod shrink;
#[cfg(feature = "_test_hooks")]
mod test_hooks;
#[cfg(feature = "tokio")]
mod tokio;
#[cfg(feature = "jobs")]
mod unshared;
mod wait;
pub(super) mod watch;
