//! The public handles and futures. They keep their data in [`state`](super::state).
//!
//! | files | contents |
//! |---|---|
//! | `leases`, `builder`, `tokio`, `unshared`, `for_patterns` | `Leases`, and their in-process constructors |
//! | `holder`, `acquire` | `Holder`, and the future of one request |
//! | `acquire_all`, `acquired`, `composite` | requests for several keys; `acquired` keeps the first ones idle while the request waits for the next |
//! | `lease`, `keyed_lock`, `watch` | a held lease: for its worker, as the guard of a lock, and for observers |
//! | `wait` | one call of `renew_until` |
//! | `ended`, `revoked` | futures for the end of a lease |

pub(super) mod acquire;
pub(super) mod acquire_all;
mod acquired;
pub(super) mod builder;
pub(super) mod composite;
pub(super) mod ended;
mod for_patterns;
pub(super) mod holder;
pub(super) mod keyed_lock;
pub(super) mod lease;
pub(super) mod leases;
pub(super) mod revoked;
#[cfg(feature = "tokio")]
mod tokio;
mod unshared;
mod wait;
pub(super) mod watch;
