//! The cells that compare an operation of the table with the clock, the floor, or the other maps.

use std::hint::black_box;
use std::thread;

use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::LeaseTable;

use crate::floor::Floor;
use crate::leases::{Keys, Leases, TERM, holder};
use crate::measure::{Figure, Pace, Side, compare};
use crate::peers::{Dashmap, Mutex64, Papaya, Scc};
use crate::report::Report;
use crate::threads::together;

/// `check`, `renew` and a grant through a resolved resource: operations that cost little more than the clock.
pub(crate) fn handles(report: &mut Report, pace: Pace) {
    let table = LeaseTable::<u64>::new();
    let lease = table.try_acquire(&0, holder(0), TERM).expect("a new table");
    let check = || {
        black_box(lease.check().expect("it is held"));
    };
    pair(report, pace, "check/clock", check, read_clock());

    // The deadline is the clock's reading plus the term. Within one tick of the clock it stays the same, and nothing is
    // stored.
    let renew = || {
        lease.renew(TERM).expect("it is held");
    };
    pair(report, pace, "renew/clock", renew, read_clock());

    let resource = table.resource(&1).expect("a new table");
    let cycle = || {
        let lease = resource.try_acquire(holder(0), TERM).expect("it is free");
        black_box(lease.token());
        lease.release().expect("it is held");
    };
    let mut floor = Floor::default();
    pair(report, pace, "grant_release_resource/floor", cycle, || floor.pass());
}

/// Compares one of our operations with a reference, on one thread.
pub(crate) fn pair(
    report: &mut Report,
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

/// A refused grant, with 16 keys that another holder has. The other maps lock for writing here, too, because they do
/// not know in advance that they will refuse.
pub(crate) fn refusal(report: &mut Report, pace: Pace) {
    let name = "refuse_key16/dashmap";
    let (ours, theirs) = (LeaseTable::<u64>::with_room(16), Dashmap::with_room(16));
    if report.wants(name) {
        for (_, figure) in compare(vec![refused(&ours), refused(&theirs)], pace) {
            report.times(name, figure);
        }
    }
}

fn refused<L: Leases>(leases: &L) -> Side<'_> {
    let keys = 16;
    leases.hold(keys, holder(1));
    Side::new(L::NAME, move |round| {
        together(1, round.operations, |thread| {
            let (mut keys, holder) = (Keys::new(0..keys, round.number, thread), holder(thread));
            move || {
                let granted = leases.grant_and_release(keys.draw(), holder);
                assert!(!granted, "{}: granted a key that is held", L::NAME);
            }
        })
    })
}

/// A number of keys, and its name in the cells.
struct Size {
    name: &'static str,
    keys: usize,
    /// Whether to compare with the floor, too, on one thread.
    floor: bool,
    /// Whether to print a cell for the strongest of the other maps.
    best: bool,
}

const SIZES: [Size; 4] = [
    Size { name: "key16", keys: 16, floor: true, best: false },
    Size { name: "key64k", keys: 65_536, floor: false, best: false },
    Size { name: "key1m", keys: 1_000_000, floor: false, best: true },
    Size { name: "key4m", keys: 4_000_000, floor: false, best: true },
];

const PEERS: [&str; 4] = [Dashmap::NAME, Scc::NAME, Papaya::NAME, Mutex64::NAME];

/// Compares grant and release by key with the other maps, on one thread and on two threads that share the keys.
pub(crate) fn sizes(report: &mut Report, pace: Pace) {
    for size in &SIZES {
        let threads: Vec<_> =
            [1, 2].into_iter().filter(|&threads| size.is_wanted(report, threads)).collect();
        if !threads.is_empty() {
            // Built here and dropped before the next size, because the largest maps take more than a gigabyte.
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
        let mut references = PEERS.to_vec();
        references.extend((self.floor && threads == 1).then_some("floor"));
        references.extend(self.best.then_some("best"));
        references.iter().any(|reference| report.wants(&self.cell(threads, reference)))
    }

    fn run(&self, contest: &Contest, threads: usize, report: &mut Report, pace: Pace) {
        let mut sides = contest.sides(threads);
        if self.floor && threads == 1 {
            sides.push(floor(self.keys));
        }
        let figures = compare(sides, pace);
        for (reference, figure) in &figures {
            report.times(&self.cell(threads, reference), *figure);
        }
        if self.best {
            report.times(&self.cell(threads, "best"), strongest(&figures));
        }
    }
}

/// Returns the figure of the map that compares best with the table.
fn strongest(figures: &[(&str, Figure)]) -> Figure {
    let ours_to = figures.iter().map(|(_, figure)| *figure);
    ours_to.max_by(|a, b| a.ratio.total_cmp(&b.ratio)).expect("there are peers")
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
        let own = || (filled(keys), filled(keys));
        let others = || (filled(keys), filled(keys), filled(keys));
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

fn filled<L: Leases>(keys: usize) -> L {
    let leases = L::with_room(keys);
    leases.fill(keys);
    leases
}

/// Grants and releases random keys. Each thread draws its own sequence from the same keys.
fn cycle<L: Leases>(leases: &L, keys: usize, threads: usize) -> Side<'_> {
    Side::new(L::NAME, move |round| {
        together(threads, round.operations, |thread| {
            let (mut keys, holder) = (Keys::new(0..keys, round.number, thread), holder(thread));
            move || {
                // If threads draw the same key, one is refused. This counts as an operation on every side.
                let granted = leases.grant_and_release(keys.draw(), holder);
                assert!(granted || threads > 1, "{}: refused a free key", L::NAME);
            }
        })
    })
}

/// The floor, which also draws a key each time, so that this cost is on both sides.
fn floor(keys: usize) -> Side<'static> {
    let (mut floor, mut keys) = (Floor::default(), Keys::new(0..keys, 0, 0));
    Side::repeat("floor", move || {
        black_box(keys.draw());
        floor.pass();
    })
}
