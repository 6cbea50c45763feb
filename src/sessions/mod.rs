//! Leases by key and token, each with an exact TTL and a value: the state of a lease server.
//!
//! A client inserts a session, goes away, and comes back with the key and its [`SessionToken`]. If it does not come back
//! in time, the server receives the session's value from [`Expiries`] and cleans up. Start at [`Sessions`], or read the
//! [manual](crate::docs::sessions).
//!
//! # Recipes
//!
//! ## Idle entries
//!
//! Flow tables, HTTP session stores and idle caches touch an entry for each request, and create it for the first.
//! [`upsert`](Sessions::upsert) does both in one step.
//!
//! A rate limit on `upsert` alone never ends its window, as every request renews it. Use [`with`](Sessions::with),
//! and `upsert` only on a miss:
//!
//! ```
//! let hits = leasehold::Sessions::<String, u32>::new();
//! let window = std::time::Duration::from_secs(60);
//! let hit = |count: &mut u32| { *count += 1; *count <= 100 };
//! let is_allowed = hits.with("ann", |mut count| hit(&mut count))
//!     .or_else(|_| hits.upsert("ann", window, |count| hit(count.get_or_insert(0))));
//! assert_eq!(is_allowed, Ok(true));
//! ```
//!
//! ## Protocols without a token
//!
//! If clients send an owner name or a nonce instead, keep it in the value and compare it in `with`. This lock service
//! lets an owner acquire its own lock again. It cannot use `upsert`, which would renew the lock for a rival too.
//!
//! ```
//! use leasehold::Sessions;
//! use leasehold::sessions::{SessionToken, TryInsertError};
//! use std::time::Duration;
//!
//! /// Returns the fencing token, or `None` if the lock is taken.
//! fn acquire(locks: &Sessions<String, String>, name: &str, owner: &str, ttl: Duration) -> Option<SessionToken> {
//!     loop {
//!         match locks.with(name, |lock| (*lock == owner).then(|| lock.renew(ttl).map(|()| lock.token()))) {
//!             Ok(Some(Ok(token))) => return Some(token),
//!             Ok(None) => return None,
//!             Ok(Some(Err(_))) | Err(_) => {} // The lock is free, or has just expired.
//!         }
//!         match locks.try_insert(name, owner.to_owned(), ttl) {
//!             // Another request was faster, perhaps of the same owner.
//!             Err(TryInsertError::Held { .. }) if locks.contains_key(name) => {}
//!             // This includes a key that is reserved for a waiting `insert`.
//!             inserted => return inserted.ok(),
//!         }
//!     }
//! }
//!
//! let locks = Sessions::new();
//! let ttl = Duration::from_secs(30);
//! assert_eq!(acquire(&locks, "db", "ann", ttl), acquire(&locks, "db", "ann", ttl));
//! assert_eq!(acquire(&locks, "db", "bob", ttl), None);
//! ```
//!
//! A session keeps its token for life. To rotate a credential or change the owner without freeing the key, keep that in
//! the value too.
//!
//! ## Deciding yourself when an entry goes
//!
//! A cluster manager often keeps an overdue node until it has reassigned that node's work. Keep the state in your own
//! map or a [`LockedMap`](crate::LockedMap), and renew a `Sessions<K, ()>` under that lock:
//!
//! ```
//! use leasehold::Sessions;
//! use std::{collections::HashMap, sync::Mutex, time::Duration};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let nodes = Mutex::new(HashMap::<u64, Vec<u32>>::new());
//!     let alive = Sessions::<u64, ()>::new();
//!     let overdue = alive.expired();
//!
//!     let heartbeat = |id, ttl| {
//!         let mut nodes = nodes.lock().unwrap();
//!         nodes.entry(id).or_default();
//!         alive.upsert(&id, ttl, |session| *session = Some(()))
//!     };
//!     heartbeat(7, Duration::ZERO)?;
//!     heartbeat(7, Duration::from_secs(30))?; // Late, but before the cleanup.
//!
//!     for node in overdue.try_iter() {
//!         let mut nodes = nodes.lock().unwrap();
//!         if !alive.contains_key(&node.key) {
//!             nodes.remove(&node.key);
//!         }
//!     }
//!     assert!(nodes.lock().unwrap().contains_key(&7));
//!     Ok(())
//! }
//! ```

// `docs/internals/sessions.md` has the states, the argument for the `unsafe` code, and a reading order.

mod builder;
mod cells;
mod clock;
mod eras;
mod error;
mod expiries;
mod handle;
mod insert;
mod loan;
#[cfg(leasehold_loom)]
pub(crate) mod modelled;
mod outbox;
mod published;
mod session;
mod shared;
mod shrink;
mod start;
mod state;
#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;
mod token;
#[cfg(feature = "tokio")]
mod tokio;
mod values;
mod waiters;

pub use builder::SessionsBuilder;
pub use clock::IntoClock;
pub use error::{InsertError, SessionError, TryInsertError};
pub use expiries::Expiries;
pub use handle::Sessions;
pub use insert::Insert;
pub use outbox::Expired;
pub use session::Session;
pub use token::{ParseTokenError, SessionToken};
