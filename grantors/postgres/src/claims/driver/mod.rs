//! The background thread of a queue, and its two connections.
//!
//! The *claim connection* runs one statement at a time ([`exchange`]), with all the renewals and ends ([`updates`]) and
//! requests for items ([`asks`]) that have collected meanwhile. The statement's size is bounded in both directions, so a
//! renewal never waits long ([`turns`]). Whatever may be large or slow uses the *call connection* ([`calls`], [`load`]).
//! Between calls, that connection also helps to claim a backlog ([`overflow`]). Both pause for a job that may have
//! killed its last process ([`isolation`]). A statement for a single item may take the fast path ([`executor`]).
//!
//! An item is claimed in the database first and leased afterwards: the worker that collects it acquires a lease, which
//! [`ItemGrantor`] grants at once for the rest of the promise. From then on `leasehold` schedules its renewals and its end.

mod asks;
mod calls;
mod exchange;
mod executor;
mod handle;
mod isolation;
mod load;
mod loops;
mod overflow;
mod run;
mod turns;
mod updates;

pub(super) use asks::{Wish, Withdrawal};
pub(super) use calls::{Caller, Change, Operation, Statement, Value, borrowed};
pub(super) use handle::{Handle, ItemGrantor, Step};
pub(super) use loops::WorkerLoop;
pub(crate) use run::Driver;
