//! The time from a release until the next thread in the queue resumes, against a fair mutex.

use bench_support::handover::{of_lease, of_mutex};

use crate::measure::{Figure, Pace};
use crate::report::Report;

pub(crate) fn handover(report: &Report, pace: Pace) {
    let name = "handover/parking_lot_fair";
    if report.wants(name) {
        let round = |_| (of_lease().as_nanos() as f64, of_mutex().as_nanos() as f64);
        let (ours, peer): (Vec<_>, Vec<_>) = (0..pace.repetitions.max(7)).map(round).unzip();
        report.times(name, Figure::of(&ours, &peer));
    }
}
