//! What people see of leases:
//!
//! - `stats`, `histogram`, `figures`: what has happened so far, in numbers; `text`, `reporter`: their export to
//!   monitoring
//! - `queue`: the metrics of a job queue; `attempts`: its events
//! - `pool`: the metrics of a thread pool
//! - `recording`: who held what and when, as a picture
//! - `wait_graph`, `cycles`: deadlocks
//! - `pauses`: how long the process did not run, for choosing a term

pub(crate) mod attempts;
#[cfg(feature = "leases")]
pub(crate) mod cycles;
pub(crate) mod figures;
pub(crate) mod histogram;
pub(crate) mod pauses;
pub(crate) mod pool;
pub(crate) mod queue;
pub(crate) mod recording;
#[cfg(feature = "metrics")]
pub(crate) mod reporter;
pub(crate) mod stats;
pub(crate) mod text;
mod unwind;
#[cfg(feature = "leases")]
pub(crate) mod wait_graph;
