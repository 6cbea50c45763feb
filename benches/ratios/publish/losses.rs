//! Picks the losses that the README and `docs/performance.md` name: the largest ratios of our run time to a peer's, among all that the pages show.
//!
//! A comparison counts wherever it appears: as a ratio, as two times, in the chart, or in a handwritten table of
//! `docs/performance.md` or `benches/README.md`. A new field does not compile until [`Comparison::shown_by`] classifies it. A new baseline,
//! subject or handwritten table panics until it is listed here.

use super::results::{Field, Results, UNMEASURED, duration};
use super::{BENCHES, MANUAL, PERFORMANCE, Passage, Table, chart, setups};
use crate::tail::{self, Subject};
use crate::{load, path};

/// The number of losses that the list names.
const NAMED: usize = 3;

/// The type and the operation that a cell measures, by a pattern of its name. Only the largest ratio of each counts.
const SUBJECTS: &[(&str, &str)] = &[
    ("beats_*", "a `Lease`'s heartbeat"),
    ("busy_*", "a message in `Lease::renew_until`"),
    ("contended_locked_map*", "a `LockedMap` update"),
    ("contended_permits*", "a `Permit`"),
    ("contended_rw_lock*", "a `KeyedRwLock` request"),
    ("contended_*_lock/best", "a contended `KeyedLock`"),
    ("contended_*/best", "a contended `Lease`"),
    ("everyday_exclusive_*", "an `RwLeases` request"),
    ("everyday_fenced_*", "a `Fenced` write"),
    ("everyday_flight_*", "a flight without followers"),
    ("everyday_leader_*", "`Election::leader`"),
    ("everyday_locked_map_*", "a `LockedMap` update"),
    ("everyday_map_get_*", "`LeasedMap::get`"),
    ("everyday_map_update_*", "a `LeasedMap` update"),
    ("everyday_owner_*", "`Shards::owner`"),
    ("everyday_permit_*", "a `Permit`"),
    ("everyday_read_lease_*", "`ReadLease::read`"),
    ("everyday_rw_lock_*", "a `KeyedRwLock` request"),
    ("everyday_shared_*", "an `RwLeases` request"),
    ("expiry_*", "a `Lease`'s grant and expiry"),
    ("grant_release_*", "a recurring `LeaseTable` key"),
    ("grow_flights_*", "the slowest call to growing `Flights`"),
    ("grow_map_*", "a growing `LeasedMap`'s slowest insertion"),
    ("grow_registry_*", "a growing `Registry`'s slowest registration"),
    ("grow_*", "a growing `LeaseTable`'s slowest grant"),
    ("guarded_*", "an async `Leases` request"),
    ("handover/*", "a `Lease`'s handover"),
    ("held_table_*", "a `LeaseTable` request beside held keys"),
    ("held_u64_*", "a `Leases` request beside held keys"),
    ("histograms_*", "a `LeaseTable` renewal with histograms"),
    ("keyed_*_lock/best", "a free `KeyedLock` key"),
    ("keyed_*", "a free `Leases` key"),
    ("lapse_sessions_*/cpu", "a `Sessions` insert and expiry"),
    ("lapse_sessions_*", "`Sessions` expiry lateness"),
    ("lapse_table_*/cpu", "a `LeaseTable` grant and expiry"),
    ("lapse_table_*", "`LeaseTable` expiry lateness"),
    ("on_demand_*", "a call to an actor"),
    ("one_off_*", "a one-off `LeaseTable` key"),
    ("permits_*", "a `Permit`"),
    ("pool_*", "a `Pool` closure"),
    ("registry_get_*", "a `Registry` lookup"),
    ("registry_register_*", "a `Registry` registration and its drop"),
    ("reject_*", "a rejected `LeaseTable` request"),
    ("renew_*", "a `LeaseTable` renewal"),
    ("requests_*", "a `KeyedRwLock` request"),
    ("runner_*", "a `Claims` job"),
    ("sessions_*", "a `Sessions` call"),
    ("subscription_*", "a `LeaseTable` grant and release with a subscription"),
    ("takeover_*", "a `LeaseTable` takeover"),
    ("transfers_*_leases/dashmap", "a `Leases` request for two keys"),
    ("transfers_*_lock/dashmap", "a `KeyedLock` request for two keys"),
];

/// What follows the subject, by a pattern of the cell that has its largest ratio.
const CONDITIONS: &[(&str, &str)] = &[
    ("everyday_owner_*_600/best", " with 600 shards"),
    ("everyday_owner_*_60000/best", " with 60,000 shards"),
    ("everyday_*_600/best", " with 600 keys"),
    ("everyday_*_60000/best", " with 60,000 keys"),
    ("grant_release_passed_*", " whose guard is passed on"),
    ("transfers_threads_keys8_*", " among eight hot ones"),
    ("transfers_tasks_keys16_*", " by tasks on 16 hot keys"),
    ("on_demand_1000_*", " among 1,000"),
    ("on_demand_30000_*", " among 30,000"),
    ("*_steady/p50", " at p50 under load"),
    ("*_steady/p99", " at p99 under load"),
    ("*_flood_t64/p50", " at p50 under overload"),
    ("*_flood_t64/p99", " at p99 under overload"),
    ("runner_tasks_trickle_*", " in a trickle"),
    ("runner_threads_trickle_*", " in a trickle"),
    ("tail_equal_*", " on busy CPUs"),
    ("tail_nice_*", " on busy CPUs with mixed priorities"),
    ("*", ""),
];

/// The words for each baseline, by a pattern of its cells, or `None` if they do not count.
const BASELINES: &[(&str, Option<&str>)] = &[
    // This row shows the cost of a retention that the manual advises against.
    ("lapse_table_tenth_*", None),
    ("lapse_*", Some("sharded `HashMap`s")),
    ("runner_tasks_*/tokio", Some("plain tokio")),
    ("runner_threads_*/tokio", Some("`spawn_blocking`")),
    ("*/actix", Some("actix")),
    ("*/apalis", Some("apalis")),
    ("*/bare", Some("bare channels")),
    ("*/best", Some("the fastest peer")),
    ("*/blocking", Some("`blocking`")),
    ("*/dashmap", Some("`dashmap`")),
    ("*/heaps", Some("sharded `HashMap`s")),
    ("*/kameo", Some("kameo")),
    ("*/maps", Some("sharded `HashMap`s")),
    ("*/moka", Some("`moka`")),
    ("*/parking_lot_fair", Some("`parking_lot`")),
    ("*/plain_dashmap", Some("a plain `DashMap`")),
    ("*/ractor", Some("ractor")),
    ("*/rayon", Some("rayon")),
    ("*/semaphore", Some("tokio's semaphores")),
    ("*/senders", Some("a `DashMap` of senders")),
    ("*/spawn_blocking", Some("`spawn_blocking`")),
    ("*/timeouts", Some("`dashmap`")),
    ("*/tokio", Some("a map of tokio's primitives")),
    // A channel neither tracks nor redelivers a job.
    ("*/channel", None),
    // A clock read only gives the single calls a common scale.
    ("*/clock", None),
    // These are our own types.
    ("*/fresh", None),
    ("*/lock", None),
    ("*/loop", None),
    ("*/plain", None),
    ("*/small", None),
    ("*/two", None),
];

/// The peers in the cells of tail latency.
const TAIL_PEERS: [(Subject, &str); 2] =
    [(Subject::Dashmap, "`dashmap`"), (Subject::Lockmap, "`lockmap`")];

/// The handwritten tables, by a pattern of their header. Some end with our rate, a peer's, and the ratio of the times.
const HANDWRITTEN: &[(&str, Option<Words>)] = &[
    ("| Baseline | Definition |*", None),
    // The build time is no run time.
    ("| Program |*", None),
    // These two have no baseline.
    ("| `figures` | Median of three runs |*", None),
    ("| `cluster`*| Result |", None),
    ("*| pgmq, jobs/s | Ratio |", Some(Words { subject: "a job in PostgreSQL", peer: "pgmq" })),
];

/// How the list names a loss.
#[derive(Clone, Copy)]
struct Words {
    subject: &'static str,
    peer: &'static str,
}

/// Our run time against a peer's.
struct Comparison {
    words: Words,
    source: Source,
}

/// Where the times of a comparison come from.
enum Source {
    Cell(String),
    /// The same field of two cells.
    Quotient {
        ours: String,
        theirs: String,
        field: Field,
    },
    /// Our nanoseconds, and the peer's.
    Handwritten([f64; 2]),
}

impl Comparison {
    fn all() -> Vec<Self> {
        let tables = MANUAL.iter().flat_map(|page| page.tables);
        let entries = tables.flat_map(Table::shown);
        let quoted = MANUAL.iter().flat_map(|page| page.passages).flat_map(Passage::shown);

        let mut all = Self::handwritten();
        for (cell, field) in entries.chain(quoted).chain(chart::shown()) {
            all.extend(Self::shown_by(&cell, field));
        }
        all
    }

    /// Returns the comparisons that a page shows with this field of a cell.
    fn shown_by(cell: &str, field: Field) -> Vec<Self> {
        match field {
            Field::Ratio => Vec::from_iter(Self::with_baseline(cell)),
            Field::Ours | Field::Baseline | Field::NamedBaseline => {
                assert!(!setups::is_mean(cell), "`{cell}` is a mean, so show only its ratio");
                Vec::from_iter(Self::with_baseline(cell))
            }
            Field::P50 | Field::P999 | Field::Max => Self::of_latency(cell, field),
            // These are sizes and counts, or have no baseline.
            Field::OursBytes
            | Field::BaselineBytes
            | Field::Mebibytes
            | Field::Amount
            | Field::Lost
            | Field::Stalls
            | Field::Requests
            | Field::CpuPercent
            | Field::BlockedTerms => Vec::new(),
        }
    }

    /// Compares a cell with its baseline, if that is a peer.
    fn with_baseline(cell: &str) -> Option<Self> {
        let peer = peer(cell)?;
        let subject = lookup(SUBJECTS, cell, "SUBJECTS");
        Some(Self { words: Words { subject, peer }, source: Source::Cell(cell.to_owned()) })
    }

    /// Compares a cell of tail latency with that of each peer, if it is ours.
    fn of_latency(cell: &str, field: Field) -> Vec<Self> {
        let (priority, side) = tail::parse(cell).expect("only `tail_*` has percentiles");
        let subject = match (side, field) {
            (Subject::Dashmap | Subject::Lockmap | Subject::NoLock, _) => return Vec::new(),
            (Subject::Leases, Field::P50) => "the median latency of `Leases`",
            (Subject::Leases, Field::P999) => "the p99.9 latency of `Leases`",
            (Subject::Leases, Field::Max) => "the slowest request to `Leases`",
            (Subject::Table, Field::P50) => "`LeaseTable`'s median latency",
            (Subject::Table, Field::P999) => "`LeaseTable`'s p99.9 latency",
            (Subject::Table, Field::Max) => "`LeaseTable`'s slowest request",
            _ => panic!("a page shows `{cell}`, which may be a loss: name its subject"),
        };
        let compare = |(side, peer)| {
            let theirs = tail::cell(priority, side);
            let source = Source::Quotient { ours: cell.to_owned(), theirs, field };
            Self { words: Words { subject, peer }, source }
        };
        TAIL_PEERS.map(compare).into()
    }

    fn handwritten() -> Vec<Self> {
        let read = |file| load(&path(file)).expect("the page is in the repository");
        let pages = [PERFORMANCE.file, BENCHES.file].map(read).join("\n");
        let lines = Vec::from_iter(pages.lines());
        let is_row = |line: &str| line.starts_with('|');
        let mut all = Vec::new();
        // A marker joins the generated table below it, so only a handwritten one starts with a row.
        let continues = |above: &&str, line: &&str| {
            is_row(line) && (is_row(above) || above.starts_with("<!-- ratios:"))
        };
        for table in lines.chunk_by(continues).filter(|lines| is_row(lines[0])) {
            let Some(words) = lookup(HANDWRITTEN, table[0], "HANDWRITTEN") else { continue };
            // The header and its rule have no ratio.
            for row in &table[2..] {
                all.push(Self { words, source: Source::Handwritten(times_in(row)) });
            }
        }
        all
    }

    /// Returns our nanoseconds, and the peer's.
    fn times(&self, results: &Results) -> Option<[f64; 2]> {
        Some(match &self.source {
            Source::Cell(cell) => {
                [results.get(cell, Field::Ours)?, results.get(cell, Field::Baseline)?]
            }
            Source::Quotient { ours, theirs, field } => {
                [results.get(ours, *field)?, results.get(theirs, *field)?]
            }
            Source::Handwritten(times) => *times,
        })
    }

    /// Returns our time over the peer's.
    fn ratio(&self, results: &Results) -> Option<f64> {
        self.times(results).map(|[ours, theirs]| ours / theirs)
    }

    fn is_mean(&self) -> bool {
        matches!(&self.source, Source::Cell(cell) if setups::is_mean(cell))
    }

    /// Returns the words for the peer. A mean can have another in each of its workloads.
    fn peer(&self, results: &Results) -> String {
        let named = match &self.source {
            Source::Cell(cell) if !self.is_mean() => peer_in(results, cell),
            _ => None,
        };
        named.unwrap_or_else(|| self.words.peer.into())
    }

    /// Returns the subject with its conditions and threads.
    fn workload(&self) -> String {
        let (condition, threads) = match &self.source {
            Source::Cell(cell) | Source::Quotient { ours: cell, .. } => {
                (lookup(CONDITIONS, cell, "CONDITIONS"), setups::threads(cell))
            }
            Source::Handwritten(_) => ("", "on two cores"),
        };
        let reader = match &self.source {
            Source::Cell(cell) if matches("lapse_sessions_received_*", cell) => {
                ", through `Sessions::expired`"
            }
            _ => "",
        };
        format!("{}{condition}{reader}, {threads}", self.words.subject)
    }

    /// Returns the workload and its ratio.
    fn with_ratio(&self, results: &Results) -> String {
        let workload = self.workload();
        let Some(ratio) = self.ratio(results) else { return format!("{workload}: {UNMEASURED}") };
        let average = if self.is_mean() { "on average " } else { "" };
        format!("{workload}: {average}{ratio:.1}× the time of {}", self.peer(results))
    }

    /// Returns the workload and both times. A mean has only a ratio.
    fn with_times(&self, results: &Results) -> String {
        let Some(times) = self.times(results).filter(|_| !self.is_mean()) else {
            return self.with_ratio(results);
        };
        let (workload, peer) = (self.workload(), self.peer(results));
        let [ours, theirs] = times.map(duration);
        let mut phrase = format!("{workload}: {ours} vs {theirs} for {peer}");
        // A percentile alone hides the stalls beyond it, on either side.
        if let Source::Quotient { ours, theirs, field: Field::P999 } = &self.source {
            let [ours, theirs] = [ours, theirs].map(|cell| results.show(cell, Field::Max));
            phrase += &format!(" (maximum: {ours} vs {theirs})");
        }
        // The run with the median ratio can have the most extreme times.
        if let Source::Cell(cell) = &self.source
            && results.runs(cell) > 1
        {
            let [ours, theirs] =
                [Field::Ours, Field::Baseline].map(|field| results.show_range(cell, field));
            phrase += &format!(" (over all runs: {ours} vs {theirs})");
        }
        phrase
    }
}

/// Returns the words for a cell's baseline, if the comparison counts.
fn peer(cell: &str) -> Option<&'static str> {
    lookup(BASELINES, cell, "BASELINES")
}

/// Like [`peer`], but names the crate if the cell's result says which was the fastest.
pub(super) fn peer_in(results: &Results, cell: &str) -> Option<String> {
    let named = results.peer(cell).map(|name| format!("`{name}`"));
    named.or_else(|| peer(cell).map(String::from))
}

/// Returns whether a text matches a pattern, which has one `*`.
fn matches(pattern: &str, text: &str) -> bool {
    let (start, end) = pattern.split_once('*').expect("a pattern has a `*`");
    text.starts_with(start) && text.ends_with(end)
}

/// Returns the value of the first pattern that matches.
fn lookup<T: Copy>(list: &[(&str, T)], text: &str, list_name: &str) -> T {
    for &(pattern, value) in list {
        if matches(pattern, text) {
            return value;
        }
    }
    panic!("a page shows `{text}`, which may be a loss: add it to {list_name} in {}", file!());
}

/// Returns the nanoseconds per operation of the two rates in a handwritten row.
fn times_in(row: &str) -> [f64; 2] {
    let entries = Vec::from_iter(row.split_terminator('|'));
    let [.., ours, theirs, _ratio] = entries[..] else { panic!("`{row}` has too few columns") };
    [ours, theirs].map(|entry| {
        let rate = entry.trim().replace(',', "").parse::<f64>();
        1e9 / rate.unwrap_or_else(|_| panic!("`{entry}` in `{row}` is no rate"))
    })
}

/// Panics if a page shows a comparison that this module cannot classify, or lacks the markers that set its
/// generated parts apart from the handwritten ones.
pub(crate) fn assert_classified() {
    for page in MANUAL {
        if let Err(error) = page.text_with(&Results::default()) {
            panic!("{error}");
        }
    }
    Comparison::all();
}

/// Returns the cells to pick from.
pub(super) fn cells() -> Vec<String> {
    let cells = |comparison: Comparison| match comparison.source {
        Source::Cell(cell) => vec![cell],
        Source::Quotient { ours, theirs, .. } => vec![ours, theirs],
        Source::Handwritten(_) => Vec::new(),
    };
    Comparison::all().into_iter().flat_map(cells).collect()
}

/// Returns all comparisons, starting with the largest ratio.
fn ranked(results: &Results) -> Vec<Comparison> {
    // A missing cell may be the worst, so it shows as unmeasured.
    let ratio = |it: &Comparison| it.ratio(results).unwrap_or(f64::INFINITY);
    let mut all = Comparison::all();
    all.sort_by(|a, b| ratio(b).total_cmp(&ratio(a)));
    all
}

/// Returns the largest loss with its ratio.
pub(super) fn worst(results: &Results) -> String {
    ranked(results)[0].with_ratio(results)
}

/// Returns the largest losses as a list, one per line.
pub(super) fn largest(results: &Results) -> String {
    let mut named = Vec::new();
    let mut phrases = Vec::new();
    for loss in ranked(results) {
        if named.len() < NAMED && !named.contains(&loss.words.subject) {
            named.push(loss.words.subject);
            phrases.push(format!("- {}", loss.with_times(results)));
        }
    }
    phrases.join("\n")
}

/// Returns the cells that the tables show, and that match a pattern.
pub(super) fn cells_like(pattern: &str) -> Vec<String> {
    let entries = MANUAL.iter().flat_map(|page| page.tables).flat_map(Table::shown);
    entries.map(|(cell, _)| cell).filter(|cell| matches(pattern, cell)).collect()
}

/// Returns the smallest and the largest ratio of [these cells](cells_like), or `None` if one is missing.
fn extremes(results: &Results, pattern: &str) -> Option<[f64; 2]> {
    let ratios = cells_like(pattern).into_iter().map(|cell| results.get(&cell, Field::Ratio));
    let mut ratios = ratios.collect::<Option<Vec<f64>>>()?;
    ratios.sort_by(f64::total_cmp);
    Some([*ratios.first()?, *ratios.last()?])
}

/// Returns the largest ratio of [these cells](cells_like), as a multiple.
pub(super) fn largest_ratio(results: &Results, pattern: &str) -> String {
    extremes(results, pattern).map_or(UNMEASURED.into(), |[_, most]| format!("{most:.1}×"))
}

/// Returns the span of the ratios of [these cells](cells_like), as multiples.
pub(super) fn ratio_range(results: &Results, pattern: &str) -> String {
    let span = |[least, most]: [f64; 2]| format!("{least:.2}× to {most:.2}×");
    extremes(results, pattern).map_or(UNMEASURED.into(), span)
}
