//! A call to a running actor and its reply, and the heap of an idle actor, against each of the [peers](super::peers).

use super::peers::{Actix, Bare, Kameo, Ractor, Senders};
use super::{Counters, System, of_long_rounds, ours};
use crate::measure::{Figure, Pace, Side, quantile, rounds_of};
use crate::memory::HEAP;
use crate::report::Report;

/// In the order of [`contestants`].
const PEERS: [&str; 5] = ["kameo", "ractor", "actix", "senders", "bare"];
/// The calls in a round. With far fewer, it would measure how the tasks start and end.
const CALLS: u64 = 20_000;
/// The number of actors whose heap is measured.
const WEIGHED: usize = 30_000;

pub(crate) fn calls(report: &Report, pace: Pace) {
    for count in [1_000, 30_000] {
        for threads in [1, 2] {
            time(report, of_long_rounds(pace), count, threads);
        }
    }
    weigh(report);
}

/// Scales all results to our median, so that the peers' times are comparable.
fn time(report: &Report, pace: Pace, count: usize, threads: usize) {
    let cells = PEERS.map(|peer| format!("on_demand_{count}_t{threads}/{peer}"));
    if !cells.iter().any(|cell| report.wants(cell)) {
        return;
    }
    let mut sides = contestants(count, threads).map(|contestant| contestant.side);
    let nanos = rounds_of(&mut sides, CALLS / threads as u64, pace);
    let ours = quantile(&mut nanos[0].clone(), 0.5);
    for (cell, peer) in cells.iter().zip(&nanos[1..]) {
        let ratio = Figure::of(&nanos[0], peer).ratio;
        report.times(cell, Figure { ours, reference: ours / ratio, ratio });
    }
}

fn weigh(report: &Report) {
    let cells = PEERS.map(|peer| format!("on_demand_bytes/{peer}"));
    if !cells.iter().any(|cell| report.wants(cell)) {
        return;
    }
    let [ours, peers @ ..] = contestants(WEIGHED, 1).map(|contestant| contestant.bytes_each);
    for (cell, reference) in cells.iter().zip(peers) {
        report.amounts(cell, "bytes", Figure { ours, reference, ratio: ours / reference });
    }
}

/// A side whose actors are running, and have each handled one call.
struct Contestant {
    side: Side<'static>,
    /// What their start has taken from the heap: tasks, mailboxes, leases and the directory.
    bytes_each: f64,
}

impl Contestant {
    fn start(system: System<impl Counters>, count: usize) -> Self {
        let ((), bytes) = HEAP.taken_by(|| system.start(count));
        Self { side: system.into_side("", count), bytes_each: bytes as f64 / count as f64 }
    }
}

/// Returns our side, and then the peers.
fn contestants(count: usize, threads: usize) -> [Contestant; 1 + PEERS.len()] {
    [
        Contestant::start(ours::system(threads), count),
        Contestant::start(System::on_tokio(threads, Kameo::default), count),
        Contestant::start(System::on_tokio(threads, Ractor::default), count),
        Contestant::start(Actix::system(threads), count),
        Contestant::start(System::on_tokio(threads, Senders::default), count),
        Contestant::start(System::on_tokio(threads, Bare::default), count),
    ]
}
