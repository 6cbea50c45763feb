//! The background thread that owns a connection: it batches requests, retries them and reconnects.
//!
//! It serves leases. Job queues have a driver of their own, which shares [`session`], [`exchange`], [`sweep`] and [`exit`].

mod batch;
pub(crate) mod entry;
pub(crate) mod event;
pub(crate) mod exchange;
pub(crate) mod exit;
mod leases;
mod listings;
pub(crate) mod queue;
pub(crate) mod session;
pub(crate) mod sweep;
pub(crate) mod worker;
