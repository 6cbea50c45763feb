//! Large thread pools: peak memory, the time of a request, and the threads that start last.

mod busy;
mod idle;
mod kinds;
mod pairs;

pub(crate) use busy::{peak_kib, run_if_child};

use crate::measure::Pace;
use crate::report::Report;

pub(crate) fn large_pools(report: &mut Report, pace: Pace) {
    busy::peak_memory(report, pace);
    pairs::time_in_pools(report, pace);
    idle::after_idle_threads(report, pace);
}
