//! Leases by key and token, each with an exact TTL and a value: the state of a lease server.
//!
//! A client inserts a session, goes away, and comes back with the key and its [`SessionToken`]. If it does not come back
//! in time, the server receives the session's value from [`Expiries`] and cleans up. Start at [`Sessions`], or read the
//! [manual](crate::docs::sessions).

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
