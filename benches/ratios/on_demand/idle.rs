//! What a million idle actors cost on one tokio thread. The run fails if one of them loses its lease.

use bench_support::leases::key;

use super::{Counters, executor, ours};
use crate::measure::Pace;
use crate::million::{COUNT, TTL, idle};
use crate::report::Report;

const CELL: &str = "on_demand_million";

pub(crate) fn million(report: &Report, pace: Pace) {
    if !report.wants(CELL) {
        return;
    }
    executor::runtime(1).block_on(async {
        let actors = ours::builder(TTL).build(());
        let ids = || (0..COUNT as usize).map(key);
        for id in ids() {
            assert_eq!(actors.add(id, 1).await, 1, "the actor is new");
        }
        let costs = idle(pace).await;

        // An actor that has lost its lease fails this call, or has a successor that starts from zero.
        let mut kept = 0;
        for id in ids() {
            kept += usize::from(matches!(actors.call(&id, 1).await, Ok(2)));
        }
        costs.report(report, CELL, kept);
        assert_eq!(kept as u64, COUNT, "no idle actor loses its lease");
    });
}
