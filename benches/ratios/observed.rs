//! What histograms and a subscription cost a table, against a plain table and leases in a `DashMap`. One thread.

use std::hint::black_box;

use bench_support::leases::{Keys, Leases, TERM, holder, table_with_room};
use bench_support::peers::Dashmap;
use bench_support::recurring::Operation;
use bench_support::threads::alone;
use bench_support::workload::BenchKey;
use leasehold::table::LeaseTable;

use crate::cells::Workload;
use crate::measure::{Pace, Side, compare};
use crate::report::Report;

const KEYS: usize = 1_024;
/// The capacity of the subscription, and of the peer's channel.
const EVENTS: usize = 1_024;
/// The names of the sides that follow ours.
const BASELINES: [&str; 2] = ["plain", "dashmap"];

pub(crate) fn observed(report: &Report, pace: Pace) {
    histograms::<u64>(report, pace);
    histograms::<String>(report, pace);
    subscription::<u64>(report, pace);
    subscription::<String>(report, pace);
}

/// Times a renewal. The peer has no histogram.
fn histograms<K: BenchKey>(report: &Report, pace: Pace) {
    let Some(cells) = selected::<K>(report, "histograms") else { return };
    let keys = K::first(KEYS);
    let ours = table_with_room::<K>(KEYS).histograms().build().expect("settings that agree");
    let plain = LeaseTable::filled(&keys);
    let peer = Dashmap::filled(&keys);

    let workload = Workload { operation: Operation::Renew, threads: 1 };
    let sides = vec![
        workload.side(&ours, &keys),
        workload.side(&plain, &keys),
        workload.side(&peer, &keys),
    ];
    measure(report, pace, &cells, sides);
    assert!(!ours.stats().renewal_remaining.quantile(0.5).is_zero(), "renewals are sampled");
}

/// Times a grant, its release and the receipt of the event. The peer sends its event through a channel.
fn subscription<K: BenchKey>(report: &Report, pace: Pace) {
    let Some(cells) = selected::<K>(report, "subscription") else { return };
    let keys = K::first(KEYS);
    let ours = LeaseTable::filled(&keys);
    let plain = LeaseTable::filled(&keys);
    let peer = Dashmap::filled(&keys);
    let mut events = ours.subscribe(EVENTS).expect("the sweeper starts");
    let (sender, receiver) = crossbeam_channel::bounded(EVENTS);
    let me = holder(0);

    let sides = vec![
        on_random(&keys, |key| {
            assert!(ours.grant_and_release(key, me));
            black_box(events.try_recv().expect("the release is reported"));
        }),
        on_random(&keys, |key| assert!(plain.grant_and_release(key, me))),
        on_random(&keys, |key| {
            let held = peer.acquire(key, me, TERM).expect("the key is free");
            let token = Dashmap::token(&held);
            peer.release(held);
            sender.try_send((key.clone(), token, me)).expect("the channel is empty");
            black_box(receiver.try_recv().expect("the release is reported"));
        }),
    ];
    measure(report, pace, &cells, sides);
}

/// Returns a setting's cell for each baseline, if any of them was selected.
fn selected<K: BenchKey>(report: &Report, setting: &str) -> Option<[String; 2]> {
    let key_type = K::NAME.to_lowercase();
    let cells = BASELINES.map(|baseline| format!("{setting}_{key_type}/{baseline}"));
    cells.iter().any(|cell| report.wants(cell)).then_some(cells)
}

fn measure(report: &Report, pace: Pace, cells: &[String], sides: Vec<Side<'_>>) {
    for (cell, (_, figure)) in cells.iter().zip(compare(sides, pace)) {
        report.times(cell, figure);
    }
}

/// Returns a side that passes random keys to `call`.
fn on_random<'a, K>(keys: &'a [K], mut call: impl FnMut(&K) + 'a) -> Side<'a> {
    Side::new("", move |round| {
        let mut random = Keys::new(0..keys.len(), round.number, 0);
        alone(round.operations, &mut || call(&keys[random.draw_index()]))
    })
}
