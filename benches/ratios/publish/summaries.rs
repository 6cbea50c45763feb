//! The tables that summarise the results: the README's, and the everyday call of each type.

use super::results::{Field, Results, UNMEASURED};
use super::{cell_name, markdown};

/// An operation on one thread and on two, against one or more peers.
struct Call {
    label: &'static str,
    /// The name of its cells before the `/`.
    workload: &'static str,
    /// What replaces the `*` in that name, for one thread and for two.
    fills: [&'static str; 2],
    /// The names after the `/`.
    baselines: &'static [&'static str],
}

const BEST: &[&str] = &["best"];

const fn call(
    label: &'static str,
    workload: &'static str,
    baselines: &'static [&'static str],
) -> Call {
    Call { label, workload, fills: ["_t1", "_t2"], baselines }
}

const FREE_LEASE: Call = call("`Leases`: acquire and release", "keyed_typical*_shared", BEST);

/// The README's rows before the largest loss, each with the words for its peer.
const HEADLINES: &[(Call, &str)] = &[
    (FREE_LEASE, "fastest keyed lock"),
    (
        call("`Leases`: async, with timeouts", "guarded_run*", BEST),
        "tokio mutexes in a `DashMap`, or `lockable` if faster",
    ),
    (
        call(
            "`LeaseTable`: acquire and release",
            "grant_release_key1k_string*",
            &["plain_dashmap"],
        ),
        "plain",
    ),
    (call("The same", "grant_release_key1k_string*", BEST), "tuned"),
    (call("`LeaseTable`: renew by key", "renew_by_key_key1k_string*", BEST), "tuned"),
];

/// Any of these can become the README's largest loss, so each label stands on its own.
const EVERYDAY: &[Call] = &[
    call("`LeaseTable`: a recurring key", "grant_release_key1k*", BEST),
    call("`LeaseTable`: a new key", "one_off_u64*", &["maps"]),
    FREE_LEASE,
    call("`KeyedLock`: lock and unlock", "keyed_typical*_lock", BEST),
    call("`KeyedRwLock::read`", "everyday_rw_lock*_600", BEST),
    call("`RwLeases`: a shared lease", "everyday_shared*_600", BEST),
    call("`RwLeases`: an exclusive lease", "everyday_exclusive*_600", BEST),
    call("`Permit`: one of four", "everyday_permit*_600", BEST),
    call("`LeasedMap::get`", "everyday_map_get*_600", BEST),
    call("`LeasedMap`: acquire and update", "everyday_map_update*_600", BEST),
    call("`LockedMap`: update", "everyday_locked_map*_600", BEST),
    call("`Fenced::write`", "everyday_fenced*", BEST),
    call("`Flights`: no followers", "everyday_flight*_600", BEST),
    call("`Sessions`: update and renew", "sessions_int_100k_touch*", &["heaps", "moka"]),
    call("`Registry::get`", "registry_get_u64*", &["dashmap"]),
    call("`Registry`: register and drop", "registry_register_u64*", &["dashmap"]),
    call("`Election::leader`", "everyday_leader*", BEST),
    call("`Shards::owner`", "everyday_owner*_600", BEST),
    call("`ReadLease::read`", "everyday_read_lease*", BEST),
    call("`leasehold-actors`: a call", "on_demand_1000*", &["kameo", "ractor", "actix"]),
    Call {
        fills: ["1", "64"],
        ..call(
            "`Pool`: an empty closure",
            "pool_tasks*_0us",
            &["spawn_blocking", "rayon", "blocking"],
        )
    },
    call("`Claims`: an async job", "runner_tasks_backlog*", &["tokio", "apalis"]),
];

impl Call {
    fn cells(&self, fill: &'static str) -> impl Iterator<Item = String> {
        let workload = cell_name(self.workload, &[fill]);
        self.baselines.iter().map(move |baseline| format!("{workload}/{baseline}"))
    }

    /// Returns the cell of the fastest peer on one thread, and on two.
    fn against_fastest(&self, results: &Results) -> [String; 2] {
        let by_ratio = |a: &String, b: &String| rank(results, a).total_cmp(&rank(results, b));
        self.fills.map(|fill| self.cells(fill).max_by(by_ratio).expect("a call has a baseline"))
    }

    fn worst_ratio(&self, results: &Results) -> f64 {
        let [one, two] = self.against_fastest(results).map(|cell| rank(results, &cell));
        one.max(two)
    }

    fn headline(&self, results: &Results, label: &str, peer: &str) -> Vec<String> {
        let multiple = |cell: &str| match results.get(cell, Field::Ratio) {
            Some(ratio) => format!("{ratio:.2}×"),
            None => UNMEASURED.into(),
        };
        let [one, two] = self.against_fastest(results);
        let time = results.show(&one, Field::Ours);
        vec![label.into(), peer.into(), time, multiple(&one), multiple(&two)]
    }
}

/// Returns a cell's ratio. A missing cell may be the worst, so it ranks first, and shows as unmeasured.
fn rank(results: &Results, cell: &str) -> f64 {
    results.get(cell, Field::Ratio).unwrap_or(f64::INFINITY)
}

/// Returns the cells that the summaries choose from.
pub(super) fn cells() -> impl Iterator<Item = String> {
    let calls = HEADLINES.iter().map(|(call, _)| call).chain(EVERYDAY);
    calls.flat_map(|call| call.fills.into_iter().flat_map(|fill| call.cells(fill)))
}

/// Returns the README's table. Its last row is the everyday call with the highest ratio.
pub(super) fn headlines(results: &Results) -> String {
    let mut rows = Vec::new();
    for (call, peer) in HEADLINES {
        rows.push(call.headline(results, call.label, peer));
    }
    let by_ratio = |a: &&Call, b: &&Call| a.worst_ratio(results).total_cmp(&b.worst_ratio(results));
    let loss = EVERYDAY.iter().max_by(by_ratio).expect("there are calls");
    rows.push(loss.headline(results, &format!("Largest loss, {}", loss.label), "fastest"));
    markdown(&format!("{} | Peer | Time | 1 thread | 2 threads", results.machines()), &rows)
}

/// Returns the table of everyday calls.
pub(super) fn everyday(results: &Results) -> String {
    let row = |call: &Call| {
        let [one, two] = call.against_fastest(results);
        vec![
            call.label.into(),
            results.show(&one, Field::Ours),
            format!("`{}`", results.peer(&one)),
            results.show(&one, Field::Ratio),
            results.show(&two, Field::Ratio),
        ]
    };
    let rows = Vec::from_iter(EVERYDAY.iter().map(row));
    markdown("Operation | Time | Fastest peer | Ratio | Two threads", &rows)
}

/// Returns the table of the commands that the results are from.
pub(super) fn commands(results: &Results) -> String {
    let rows = results.commands().map(|(command, machine)| vec![command.into(), machine.into()]);
    markdown("Command | Machine", &Vec::from_iter(rows))
}
