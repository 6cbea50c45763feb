//! Prints the README's tables.

use super::{duration, grouped};
use crate::held::Point;
use crate::report::Report;
use crate::tail::{Priority, Scenario, Subject};

/// The label of each call, and its name in the cells.
const CALLS: [(&str, &str); 4] = [
    ("Grant and release a recurring key", "recurring"),
    ("Grant and release a new key", "new"),
    ("`renew` with time left: `Leases` only checks, and the table moves its deadline", "renew"),
    ("Check", "check"),
];

/// A row of the table of ratios.
struct Ratio {
    request: &'static str,
    baseline: &'static str,
    /// The cells for one thread and for two.
    cells: [Option<&'static str>; 2],
}

const RATIOS: [Ratio; 10] = [
    Ratio {
        request: "`LeaseTable`: grant and release one of a million recurring keys",
        baseline: "the fastest of four concurrent maps",
        cells: [Some("grant_release_key1m/best"), Some("grant_release_key1m_t2/best")],
    },
    Ratio {
        request: "`LeaseTable`: the same for one-off keys",
        baseline: "128 locked maps",
        cells: [Some("one_off_u64_t1/maps"), Some("one_off_u64_t2/maps")],
    },
    Ratio {
        request: "`KeyedLock`: lock a free key",
        baseline: "the fastest of five keyed locks",
        cells: [Some("keyed_traces_t1_lock/best"), Some("keyed_traces_t2_lock/best")],
    },
    Ratio {
        request: "`Leases`: acquire a free key",
        baseline: "the same locks, which have no TTL",
        cells: [Some("keyed_traces_t1_shared/best"), Some("keyed_traces_t2_shared/best")],
    },
    Ratio {
        request: "`Leases`: contended keys, in the worst workload of tasks",
        baseline: "the fastest keyed lock",
        cells: [None, Some("contended_tasks_worst/best")],
    },
    Ratio {
        request: "`Leases`: the same, of 2 or 16 threads",
        baseline: "the fastest keyed lock",
        cells: [None, Some("contended_threads_worst/best")],
    },
    Ratio {
        request: "`LockedMap`: update a value",
        baseline: "`lockmap`",
        cells: [Some("values_guard_t1/lockmap"), Some("values_guard_t2/lockmap")],
    },
    Ratio {
        request: "`Sessions`: renew one of 100,000",
        baseline: "128 locked maps with heaps of deadlines",
        cells: [Some("sessions_int_100k_renew_t1/heaps"), Some("sessions_int_100k_renew_t2/heaps")],
    },
    Ratio {
        request: "`Sessions`: renew one and change its value, with `upsert`",
        baseline: "the same maps",
        cells: [
            Some("sessions_int_100k_upsert_t1/heaps"),
            Some("sessions_int_100k_upsert_t2/heaps"),
        ],
    },
    Ratio {
        request: "`Pool`: empty closures from 64 tasks, on eight workers",
        baseline: "rayon",
        cells: [None, Some("pool_tasks64_0us/rayon")],
    },
];

/// Returns the names of the cells that [`calls`] and [`ratios`] read.
pub(super) fn cells() -> Vec<String> {
    let calls = CALLS.iter().flat_map(|(_, call)| cells_of_call(call));
    let ratios = RATIOS.iter().flat_map(|row| row.cells).flatten().map(String::from);
    calls.chain(ratios).collect()
}

fn cells_of_call(call: &str) -> [String; 2] {
    ["leases", "table"].map(|store| format!("calls_{store}_{call}/clock"))
}

fn heading(caption: &str, columns: &[&str]) {
    println!("\n{caption}\n\n| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}

pub(super) fn calls(report: &Report) {
    heading("Nanoseconds per call, on one thread:", &["Call", "`Leases`", "`LeaseTable`"]);
    for (label, call) in CALLS {
        let [leases, table] = cells_of_call(call).map(|cell| report.figure(&cell).ours);
        println!("| {label} | {leases:.0} | {table:.0} |");
    }
}

pub(super) fn held(threads: &str, points: &[Point]) {
    heading(
        &format!("Nanoseconds to grant a new key, renew a lease and release one, on {threads}:"),
        &[
            "Keys held",
            "`Leases`",
            "`LeaseTable`",
            "`dashmap`",
            "128 locked maps",
            "`Leases` / best",
        ],
    );
    for &Point { count, leases, table, dashmap, maps, ratio } in points {
        let count = grouped(count);
        let ratio = bold_if_loss(ratio);
        println!("| {count} | {leases:.0} | {table:.0} | {dashmap:.0} | {maps:.0} | {ratio} |");
    }
}

pub(super) fn tail(scenarios: &[Scenario]) {
    let mut columns = vec!["Lock"];
    for scenario in scenarios {
        columns.extend(match scenario.priority {
            Priority::Equal => ["Equal priorities: p50", "p99.9", "max"],
            Priority::Nice19 => ["Neighbour at nice 19: p50", "p99.9", "max"],
        });
    }
    heading("Latency of acquiring and releasing a free key, on busy CPUs:", &columns);
    for subject in Subject::ALL {
        let label = match subject {
            Subject::Leases => "`Leases`",
            Subject::Lock => "`KeyedLock`",
            Subject::Table => "`LeaseTable`",
            Subject::Dashmap => "`dashmap`",
            Subject::Lockmap => "`lockmap`",
            Subject::NoLock => "no lock",
        };
        let latencies = scenarios.iter().flat_map(|scenario| scenario.latencies(subject));
        println!("| {label} | {} |", Vec::from_iter(latencies.map(duration)).join(" | "));
    }
}

pub(super) fn ratios(report: &Report) {
    heading("Our time over the baseline's:", &["Request", "Baseline", "One thread", "Two threads"]);
    for Ratio { request, baseline, cells } in RATIOS {
        let ratio = |cell| bold_if_loss(report.figure(cell).ratio);
        let [one, two] = cells.map(|cell| cell.map(ratio).unwrap_or_default());
        println!("| {request} | {baseline} | {one} | {two} |");
    }
}

fn bold_if_loss(ratio: f64) -> String {
    if ratio >= 1.005 { format!("**{ratio:.2}**") } else { format!("{ratio:.2}") }
}
