//! The background thread that owns a connection: it batches requests, retries them and reconnects.
//!
//! Leases and job queues share it. Each supplies its own statement, as an [`exchange::Exchange`].

pub(crate) mod call;
pub(crate) mod event;
pub(crate) mod exchange;
pub(crate) mod exit;
mod listings;
pub(crate) mod queue;
pub(crate) mod worker;
