//! Calls on `Sessions`, against [`Heaps`] and against `moka`. All are aged: their keys have changed many times.

use bench_support::heaps::Heaps;
use bench_support::leases::key;
use bench_support::sessions::{Call, TTL, filled, moka};
use leasehold::{Key, Sessions};

use crate::measure::{Pace, Side, compare};
use crate::report::Report;

fn calls<K: Key>(report: &Report, pace: Pace, label: &str, live: u64, key: fn(u64) -> K) {
    let cell = |call: Call, threads: usize, peer: &str| {
        format!("sessions_{label}_{call:?}_t{threads}/{peer}").to_lowercase()
    };
    let mut selected = Vec::new();
    for call in [Call::Renew, Call::Touch, Call::Upsert, Call::Read, Call::Replace] {
        for threads in [1, 2] {
            if ["heaps", "moka"].iter().any(|peer| report.wants(&cell(call, threads, peer))) {
                selected.push((call, threads));
            }
        }
    }
    if selected.is_empty() {
        return;
    }
    let ours = &filled(Sessions::new(), live, pace.turnovers, key);
    let heaps = &filled(Heaps::new(TTL), live, pace.turnovers, key);
    let moka = &filled(moka(TTL), live, pace.turnovers, key);
    let pace = Pace { side: pace.side / 2, ..pace };
    for (call, threads) in selected {
        // One peer at a time, so that the long rounds of the slower do not evict the other sides from the caches.
        for peer in [
            Side::new("heaps", move |round| heaps(call, threads, round.operations)),
            Side::new("moka", move |round| moka(call, threads, round.operations)),
        ] {
            let ours = Side::new("ours", move |round| ours(call, threads, round.operations));
            let (peer, figure) = compare(vec![ours, peer], pace)[0];
            report.times(&cell(call, threads, peer), figure);
        }
    }
}

pub(crate) fn session_values(report: &Report, pace: Pace) {
    let number = |number| key(number as usize);
    let text = |number| format!("session-{number:016x}");
    calls(report, pace, "int_1k", 1_000, number);
    calls(report, pace, "int_100k", 100_000, number);
    calls(report, pace, "str_100k", 100_000, text);
}
