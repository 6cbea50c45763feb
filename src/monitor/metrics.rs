//! Figures, and how to export them.
//!
//! [`Leases::stats`](crate::Leases::stats) returns [`Stats`]. A program that Prometheus scrapes answers with
//! [`Stats::to_text`]. With the feature `metrics`, a `Reporter` sets the figures in the recorder of the `metrics`
//! crate. Other exporters [iterate](Stats::iter) over the figures.
//!
//! [Watching leases](crate::docs::watching) has queries and alerts.

pub use crate::monitor::figures::{Figure, Value};
pub use crate::monitor::histogram::Histogram;
pub use crate::monitor::queue::QueueMetrics;
#[cfg(feature = "metrics")]
pub use crate::monitor::reporter::Reporter;
pub use crate::monitor::stats::Stats;
pub use crate::monitor::text::{Format, to_text, to_text_with_queues};
