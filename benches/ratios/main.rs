//! Compares the table with the least that its operations can cost, and with leases in other concurrent maps:
//! `cargo bench --bench ratios -- [OPTIONS]`.
//!
//! All sides are measured in one run, in turn. Each cell of the performance page is one line:
//! `cell <name> ours_ns <x> ref_ns <y> ratio <x/y>`. At the end there is a line for each level, with whether it was
//! reached. The exit status does not depend on the levels, because a busy machine is no error.

mod calls;
mod cells;
mod claims;
mod convoy;
mod expiry;
mod floor;
mod growth;
mod handover;
mod heaps;
mod held;
mod keyed;
mod lapse;
mod large;
mod leases;
mod measure;
mod memory;
mod one_off;
mod peers;
mod permits;
mod pool;
mod readme;
mod renewed;
mod report;
mod requests;
mod session_values;
mod stores;
mod svg;
mod tail;
mod threads;
mod timers;
mod values;

use std::ffi::OsString;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use keyed::chart::Table;
use keyed::replay::Trace;
use lexopt::Arg::{Long, Short};
use lexopt::ValueExt;
use measure::Pace;
use report::Report;
use svg::Svg;

const HELP: &str = "\
Measures the table against the clock and other maps, and prints one line a cell.

Usage: ratios [--quick] [--only SUBSTRING | --readme | --headline] [--chart FILE] [--trace FILE]... [--key-bytes N]

  --quick           fewer and shorter rounds: a few minutes, and less steady
  --only SUBSTRING  only the cells with this in their names, say `key1m` or `/dashmap`;
                    `keyed`, `guarded` and `contended` compare `Leases` with other keyed locks;
                    `large` measures pools of up to 512 threads, `held_` and `inflight_` many held keys,
                    and `tail_` the latency on busy CPUs
  --readme          only the README's tables, and its chart as docs/load.svg: under two minutes
  --headline        only a free key, a guarded request and contended keys, with tables: under two minutes
  --chart FILE      draws the chart of `--readme` or of `--headline` into this SVG file
  --trace FILE      replays an access trace instead of a synthetic one: big-endian keys, decompressed with `xz`
                    if FILE ends in .xz
  --key-bytes N     the size of a key in the traces, from 1 to 8; 4 by default

Paths are relative to the repository.";

/// How to read the lines.
const LEGEND: &str = "\
# ours_ns, ref_ns: medians over rounds of nanoseconds an operation; ratio: median of their ratios
# _t2: two threads on the same keys; an operation is wall time x 2 / operations of both
# floor: one clock read and two 64-bit compare-exchanges on one word
# best: the peer that is strongest against leasehold there
# calls_*: one call on 256 keys in turn; recurring, new: a grant and a release
# held_KEY_N_*: `Leases` grants a new key, renews a lease and releases one, while N are held; held_table_*: the table
# renewed_N: CPU time of the process per renewal, while N leases are renewed for four terms
# inflight_KIND_N: N tasks each lock a new key, and then queue for a connection
# tail_PRIORITY_LOCK: latency of a request for a free key on busy CPUs, beside a user of other keys; none: no lock
# keyed_*: `Leases` with a holder per thread (own), for all threads (shared) or per request (each)
# guarded_*, contended_*: wall time / requests of all workers; p999: 99.9th percentile of the waits for a key
# permits_K_of_N: an uncontended permit while K of N are held; plain: a plain lease
# requests_*: one of 1,024 keys per request; _4_keys: the threads share four; _new_keys: no key recurs
# sessions_KEY_SIZE_*/heaps: against 128 locked maps, each with a heap of deadlines
# lapse_LOAD_STORE: one-off keys all expire, against those maps with a sweeper thread. steady: 400,000 a second for a
#   TTL of 1 s; flood: as fast as the threads can, for 100 ms. dropped, received: `Sessions` without and with a
#   receiver; listener: a table. cpu: of the process, per key; peak: its memory; late: the last expiry
# one_off_*: a grant and a release of a new key, against 128 locked maps that remove it
# values_*: an update of one of 1,024 values, in a `LeasedMap` or through a guard (churn: an insertion or a removal);
#   a flight with 1 or 100 callers; a call to one of 10,000 actors
# large_busy_KIND_N: N threads all take one-off keys; peak: of the process; time: wall time / requests
# large_pool_KIND_N: two of N threads work at a time, over a pool of two
# large_idleN_*: 1,024 keys, on threads that start after N others; maps: 128 `HashMap`s behind mutexes
# grow_*: single grants, medians over repetitions
# sweep_per_expiration: of a million leases that expire, each reported; sweep_steady: share of the time that
#   passes, while a million leases are renewed and none expires
# grant_while_sweeping: 99th percentile, while a million leases expire within a second
# timers_whole: grant, two renewals, an expiration and an event, against a timer set, reset twice and fired
# handover: from a release to the return of a thread that had parked
# convoy_KIND_tN: CPU time per request of N threads that loop on one key, against a `KeyedLock`
# waiters_1000: each of so many, from queueing to the end of its lease
# claim_finish: an item claimed and finished with ten more waiting, against a send and a receive; and with a million
# pool_N: a trivial closure and its result, N at a time, on eight threads
# pool_tasksN_Wus: N tasks each await one closure of W microseconds at a time; _cpu: CPU time of the process";

/// Which cells to measure.
enum Mode {
    /// All, or those with a substring in their names.
    Cells(Option<String>),
    Readme,
    Headline,
}

struct Options {
    mode: Mode,
    is_quick: bool,
    chart: Option<PathBuf>,
    traces: Vec<PathBuf>,
    key_bytes: usize,
}

impl Options {
    fn from_arguments() -> Result<Self, lexopt::Error> {
        let mut options = Self {
            mode: Mode::Cells(None),
            is_quick: false,
            chart: None,
            traces: Vec::new(),
            key_bytes: 4,
        };
        let mut arguments = lexopt::Parser::from_env();
        while let Some(argument) = arguments.next()? {
            match argument {
                Long("quick") => options.is_quick = true,
                Long("readme") => options.select(Mode::Readme)?,
                Long("headline") => options.select(Mode::Headline)?,
                Long("only") => options.select(Mode::Cells(Some(arguments.value()?.string()?)))?,
                Long("chart") => options.chart = Some(path(arguments.value()?)),
                Long("trace") => options.traces.push(path(arguments.value()?)),
                Long("key-bytes") => options.key_bytes = arguments.value()?.parse()?,
                // Cargo passes this to every bench.
                Long("bench") => {}
                Short('h') | Long("help") => {
                    println!("{HELP}");
                    std::process::exit(0);
                }
                other => return Err(other.unexpected()),
            }
        }
        if matches!(options.mode, Mode::Cells(_)) && options.chart.is_some() {
            return Err("`--chart` needs `--readme` or `--headline`".into());
        }
        Ok(options)
    }

    fn select(&mut self, mode: Mode) -> Result<(), lexopt::Error> {
        let is_first = matches!(self.mode, Mode::Cells(None));
        if !is_first && discriminant(&self.mode) != discriminant(&mode) {
            return Err("`--only`, `--readme` and `--headline` exclude each other".into());
        }
        self.mode = mode;
        Ok(())
    }

    fn pace(&self) -> Pace {
        match self.mode {
            _ if self.is_quick => Pace::QUICK,
            Mode::Cells(_) => Pace::FULL,
            Mode::Readme => Pace::README,
            Mode::Headline => Pace::HEADLINE,
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    large::run_if_child();
    lapse::run_if_child();
    let options = Options::from_arguments()?;
    let pace = options.pace();
    let read = |file: &PathBuf| Trace::read(file, options.key_bytes, pace.replayed);
    let mut traces = options.traces.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    if traces.is_empty() {
        traces.push(Trace::zipf(pace.replayed));
    }
    println!("{LEGEND}");
    match options.mode {
        Mode::Cells(only) => {
            let mut report = Report::new(only);
            run(&mut report, pace, &traces);
            report.finish();
        }
        Mode::Readme => {
            let chart = readme::readme(pace, &traces, run);
            save(&chart, &options.chart.unwrap_or_else(|| path("docs/load.svg".into())))?;
        }
        Mode::Headline => {
            let mut report = Report::new(None);
            let cases = keyed::headline(&mut report, pace, &traces);
            report.finish();
            print!("{}", Table(&cases));
            if let Some(file) = options.chart {
                save(&keyed::chart::draw(&cases), &file)?;
            }
        }
    }
    Ok(())
}

fn save(chart: &Svg, file: &Path) -> Result<(), String> {
    std::fs::write(file, chart.to_string())
        .map_err(|error| format!("cannot write {}: {error}", file.display()))
}

/// Resolves a path against the repository, because Cargo runs benches in `benches/`.
fn path(argument: OsString) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").join(argument)
}

/// Measures the cells that the report selects.
fn run(report: &mut Report, pace: Pace, traces: &[Trace]) {
    cells::handles(report, pace);
    calls::calls(report, pace);
    cells::refusal(report, pace);
    cells::sizes(report, pace);
    growth::growth(report, pace);
    memory::memory(report);
    expiry::expirations(report, pace);
    expiry::steady(report, pace);
    expiry::grants_while_sweeping(report, pace);
    timers::timers(report, pace);
    handover::handover(report, pace);
    convoy::convoys(report, pace);
    claims::claims(report, pace);
    pool::pool(report, pace);
    permits::permits(report, pace);
    requests::requests(report, pace);
    session_values::session_values(report, pace);
    lapse::lapses(report, pace);
    one_off::one_off_keys(report, pace);
    values::values(report, pace);
    held::held(report, pace);
    renewed::renewed(report, pace);
    tail::tail(report, pace);
    large::large_pools(report, pace);
    keyed::keyed(report, pace, traces);
}
