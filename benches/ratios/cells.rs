//! A grant and a release of a recurring key in the table, against other concurrent maps.

use std::hint::black_box;
use std::thread;

use bench_support::leases::Leases;
use bench_support::peers::{Dashmap, Mutex64, Papaya, Scc};
use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::LeaseTable;

use crate::measure::{Figure, Pace, Side, compare};
use crate::report::Report;

/// Compares one of our operations with a reference, on one thread.
pub(crate) fn pair(
    report: &Report,
    pace: Pace,
    name: &str,
    ours: impl FnMut(),
    reference: impl FnMut(),
) {
    if report.wants(name) {
        let sides = vec![Side::repeat("ours", ours), Side::repeat("reference", reference)];
        for (_, figure) in compare(sides, pace) {
            report.times(name, figure);
        }
    }
}

/// Returns an operation that reads the clock once.
pub(crate) fn read_clock() -> impl FnMut() {
    let clock = QuantaClock::default();
    move || {
        black_box(clock.now());
    }
}

/// A number of keys, and its name in the cells.
struct Size {
    name: &'static str,
    keys: usize,
}

const SIZES: [Size; 4] = [
    Size { name: "key16", keys: 16 },
    Size { name: "key1k", keys: 1_024 },
    Size { name: "key64k", keys: 65_536 },
    Size { name: "key1m", keys: 1_000_000 },
];

const PEERS: [&str; 4] = [Dashmap::NAME, Scc::NAME, Papaya::NAME, Mutex64::NAME];

/// Compares grant and release by key with the other maps, on one thread and on two threads that share the keys.
pub(crate) fn sizes(report: &Report, pace: Pace) {
    for size in &SIZES {
        let threads: Vec<_> =
            [1, 2].into_iter().filter(|&threads| size.is_wanted(report, threads)).collect();
        if !threads.is_empty() {
            let contest = Contest::new(size.keys);
            for threads in threads {
                size.run(&contest, threads, report, pace);
            }
        }
    }
}

impl Size {
    fn cell(&self, threads: usize, reference: &str) -> String {
        let suffix = if threads == 2 { "_t2" } else { "" };
        format!("grant_release_{}{suffix}/{reference}", self.name)
    }

    /// Returns whether any cell of this size and number of threads was selected.
    fn is_wanted(&self, report: &Report, threads: usize) -> bool {
        PEERS.iter().chain(&["best"]).any(|reference| report.wants(&self.cell(threads, reference)))
    }

    fn run(&self, contest: &Contest, threads: usize, report: &Report, pace: Pace) {
        let figures = compare(contest.sides(threads), pace);
        for (reference, figure) in &figures {
            report.times(&self.cell(threads, reference), *figure);
        }
        let (peer, figure) = strongest(&figures);
        report.times_and_peer(&self.cell(threads, "best"), figure, peer);
    }
}

/// Returns the name and the figure of the map that compares best with the table.
fn strongest(figures: &[(&'static str, Figure)]) -> (&'static str, Figure) {
    *figures.iter().max_by(|(_, a), (_, b)| a.ratio.total_cmp(&b.ratio)).expect("there are peers")
}

/// The table and the other maps, filled with the same keys.
struct Contest {
    keys: usize,
    ours: LeaseTable<u64>,
    dashmap: Dashmap,
    scc: Scc,
    papaya: Papaya,
    mutex64: Mutex64,
}

impl Contest {
    /// Fills two maps at a time, each by one thread, because this is the slowest part of the run.
    fn new(keys: usize) -> Self {
        let own = || (Leases::filled(keys), Leases::filled(keys));
        let others = || (Leases::filled(keys), Leases::filled(keys), Leases::filled(keys));
        let (ours, papaya, dashmap, scc, mutex64) = thread::scope(|scope| {
            let others = scope.spawn(others);
            let (ours, papaya) = own();
            let (dashmap, scc, mutex64) = others.join().expect("they are filled");
            (ours, papaya, dashmap, scc, mutex64)
        });
        Self { keys, ours, dashmap, scc, papaya, mutex64 }
    }

    fn sides(&self, threads: usize) -> Vec<Side<'_>> {
        vec![
            cycle(&self.ours, self.keys, threads),
            cycle(&self.dashmap, self.keys, threads),
            cycle(&self.scc, self.keys, threads),
            cycle(&self.papaya, self.keys, threads),
            cycle(&self.mutex64, self.keys, threads),
        ]
    }
}

fn cycle<L: Leases>(leases: &L, keys: usize, threads: usize) -> Side<'_> {
    Side::new(L::NAME, move |round| {
        leases.time_cycles(keys, threads, round.number, round.operations)
    })
}
