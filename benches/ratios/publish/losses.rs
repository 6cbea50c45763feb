//! Picks the README's losses: the largest ratios of our run time to a peer's, among all that the pages show.
//!
//! A comparison counts wherever it appears: as a ratio, as two times, in the chart, or in a handwritten table of
//! `docs/performance.md`. A new field does not compile until [`Comparison::shown_by`] classifies it. A new baseline,
//! subject or handwritten table panics until it is listed here.

use super::results::{Field, Results, multiple};
use super::{MANUAL, PERFORMANCE, Table, Value, chart};
use crate::tail::{self, Subject};
use crate::{load, path};

/// The number of losses that the README names.
const NAMED: usize = 3;

/// The words for what a cell measures, by a pattern of its name. Only the largest ratio of each subject counts.
const SUBJECTS: &[(&str, &str)] = &[
    ("beats_*", "a heartbeat"),
    ("busy_*", "a message to an actor"),
    ("contended_locked_map*", "a `LockedMap` update"),
    ("contended_permits*", "a permit"),
    ("contended_rw_lock*", "a `KeyedRwLock`"),
    ("contended_tasks_*", "a contended key"),
    ("contended_threads_*", "a contended key"),
    ("expiry_*", "a grant and its expiry"),
    ("grant_release_*", "a recurring key in a `LeaseTable`"),
    ("grow_*", "the slowest grant in a growing `LeaseTable`"),
    ("guarded_*", "an async request"),
    ("handover/*", "a handover"),
    ("held_table_*", "a `LeaseTable` with many held keys"),
    ("held_u64_*", "a request beside many held keys"),
    ("keyed_*", "a free key"),
    ("lapse_*/cpu", "a grant and its expiry"),
    ("lapse_*/late", "expiry lateness under load"),
    ("one_off_*", "a one-off key in a `LeaseTable`"),
    ("permits_*", "a permit"),
    ("pool_*", "a closure in a `Pool`"),
    ("requests_*", "a `KeyedRwLock`"),
    ("sessions_*", "a call on `Sessions`"),
    ("values_guard*", "a `LockedMap` update"),
    ("values_update*", "a `LeasedMap` update"),
];

/// The words for each baseline, by a pattern of its cells, or `None` if it is no peer.
const BASELINES: &[(&str, Option<&str>)] = &[
    ("*/best", Some("the fastest peer")),
    ("*/blocking", Some("`blocking`")),
    ("*/dashmap", Some("`dashmap`")),
    ("*/heaps", Some("locked maps")),
    ("*/lockmap", Some("`lockmap`")),
    ("*/maps", Some("locked maps")),
    ("*/moka", Some("`moka`")),
    ("*/parking_lot_fair", Some("`parking_lot`")),
    ("*/rayon", Some("rayon")),
    ("*/semaphore", Some("tokio's semaphores")),
    ("*/spawn_blocking", Some("`spawn_blocking`")),
    ("*/timeouts", Some("`dashmap`")),
    ("*/tokio", Some("a map of tokio's primitives")),
    ("lapse_*", Some("locked maps")),
    // A channel neither tracks nor redelivers a job.
    ("*/channel", None),
    // A clock read only gives the single calls a common scale.
    ("*/clock", None),
    // These are our own types.
    ("*/fresh", None),
    ("*/lock", None),
    ("*/two", None),
];

/// The peers in the cells of tail latency.
const TAIL_PEERS: [(Subject, &str); 2] =
    [(Subject::Dashmap, "`dashmap`"), (Subject::Lockmap, "`lockmap`")];

/// The handwritten tables, by a pattern of their header. Some have ratios of run times, in the last column.
const HANDWRITTEN: &[(&str, Option<Words>)] = &[
    ("| Baseline | Definition |*", None),
    // The build time is no run time.
    ("| Build |*", None),
    // These two have no baseline.
    ("| `figures` | Median of three runs |*", None),
    ("| `cluster`*| Result |", None),
    ("*| pgmq, jobs/s | Ratio |", Some(Words { subject: "a job in PostgreSQL", peer: "pgmq" })),
];

/// How the README names a loss.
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

/// Where the ratio of a comparison comes from.
enum Source {
    Cell(String),
    /// The same field of two cells.
    Quotient {
        ours: String,
        theirs: String,
        field: Field,
    },
    Handwritten(f64),
}

impl Comparison {
    fn all() -> Vec<Self> {
        let tables = MANUAL.iter().flat_map(|page| page.tables);
        let entries = tables.flat_map(Table::shown);
        let items = MANUAL.iter().flat_map(|page| page.lists).flat_map(|list| list.items);
        let quoted = items.flat_map(|item| item.values).flat_map(Value::shown);

        let mut all = Self::handwritten();
        for (cell, field) in entries.chain(quoted).chain(chart::shown()) {
            all.extend(Self::shown_by(&cell, field));
        }
        all
    }

    /// Returns the comparisons that a page shows with this field of a cell.
    fn shown_by(cell: &str, field: Field) -> Vec<Self> {
        match field {
            Field::Ratio
            | Field::Ours
            | Field::Baseline
            | Field::OursMillis
            | Field::BaselineMillis => Vec::from_iter(Self::with_baseline(cell)),
            Field::P50 | Field::P999 | Field::Max => Self::of_latency(cell, field),
            // These are sizes and counts, or have no baseline.
            Field::OursBytes
            | Field::BaselineBytes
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
        let peer = lookup(BASELINES, cell, "BASELINES")?;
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
        let page = load(&path(PERFORMANCE.file)).expect("the page is in the repository");
        let lines = Vec::from_iter(page.lines());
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
                all.push(Self { words, source: Source::Handwritten(last_number(row)) });
            }
        }
        all
    }

    fn ratio(&self, results: &Results) -> Option<f64> {
        match &self.source {
            Source::Cell(cell) => results.get(cell, Field::Ratio),
            Source::Quotient { ours, theirs, field } => {
                Some(results.get(ours, *field)? / results.get(theirs, *field)?)
            }
            Source::Handwritten(ratio) => Some(*ratio),
        }
    }
}

/// Returns the value of the first pattern that matches. Each pattern has one `*`.
fn lookup<T: Copy>(list: &[(&str, T)], text: &str, list_name: &str) -> T {
    for &(pattern, value) in list {
        let (start, end) = pattern.split_once('*').expect("a pattern has a `*`");
        if text.starts_with(start) && text.ends_with(end) {
            return value;
        }
    }
    panic!("a page shows `{text}`, which may be a loss: add it to {list_name} in {}", file!());
}

fn last_number(row: &str) -> f64 {
    let entry = row.trim_end_matches([' ', '|', '*']).rsplit([' ', '*']).next();
    entry.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("`{row}` ends with no ratio"))
}

/// Panics if a page shows a comparison that this module cannot classify.
pub(crate) fn assert_classified() {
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

/// Returns the largest losses as a part of a sentence.
pub(super) fn largest(results: &Results) -> String {
    let mut losses =
        Vec::from_iter(Comparison::all().iter().map(|it| (it.ratio(results), it.words)));
    // A missing cell may be the worst, so it shows as unmeasured.
    let rank = |ratio: Option<f64>| ratio.unwrap_or(f64::INFINITY);
    losses.sort_by(|a, b| rank(b.0).total_cmp(&rank(a.0)));

    let mut named = Vec::new();
    let mut phrases = Vec::new();
    for (ratio, Words { subject, peer }) in losses {
        if named.len() < NAMED && !named.contains(&subject) {
            named.push(subject);
            phrases.push(format!("{subject} {} ({peer})", multiple(ratio)));
        }
    }
    phrases.join(", ")
}
