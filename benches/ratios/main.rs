//! Compares the table with the least that its operations can cost, and with leases in other concurrent maps:
//! `cargo bench --bench ratios -- [OPTIONS]`.
//!
//! All sides are measured in one run, in turn. Each cell of the performance page is one line:
//! `cell <name> ours_ns <x> ref_ns <y> ratio <x/y>`. At the end there is a line for each level, with whether it was
//! reached. The exit status does not depend on the levels, because a busy machine is no error.

mod cells;
mod claims;
mod convoy;
mod expiry;
mod floor;
mod growth;
mod handover;
mod heaps;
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
mod report;
mod requests;
mod session_values;
mod sessions;
mod spellings;
mod threads;
mod timers;
mod values;

use std::ffi::OsString;
use std::path::PathBuf;

use keyed::chart::{Chart, Table};
use keyed::replay::Trace;
use lexopt::ValueExt;
use measure::Pace;
use report::Report;

const HELP: &str = "\
Measures the table against the clock and other maps, and prints one line a cell.

Usage: ratios [--quick] [--only SUBSTRING | --headline [--chart FILE]] [--trace FILE]... [--key-bytes N]

  --quick           fewer and shorter rounds: about two minutes, and less steady
  --only SUBSTRING  only the cells with this in their names, say `key1m` or `/dashmap`;
                    `keyed`, `guarded` and `contended` compare `Leases` with other keyed locks;
                    `large` measures pools of up to 512 threads
  --headline        only a free key, a guarded request and contended keys, with tables: under two minutes
  --chart FILE      also draws those as SVG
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
# keyed_*: `Leases` with a holder per thread (own), for all threads (shared) or per request (each)
# guarded_*, contended_*: wall time / requests of all workers; p999: 99.9th percentile of the waits for a key
# permits_K_of_N: an uncontended permit while K of N are held; plain: a plain lease
# requests_*: one of 1,024 keys per request; _4_keys: the threads share four; _new_keys: no key recurs
# sessions_KEY_SIZE_*/heaps: against 128 locked maps, each with a heap of deadlines
# sessions_SIZE_*: with so many live sessions; timers: the better of `DelayQueue` and moka; scan: a `DashMap`
# lapse_LOAD_STORE: one-off keys all expire, against those maps with a sweeper thread. steady: 400,000 a second for a
#   TTL of 1 s; flood: as fast as the threads can, for 100 ms. dropped, received: `Sessions` without and with a
#   receiver; listener: a table. cpu: of the process, per key; peak: its memory; late: the last expiry
# one_off_*: a grant and a release of a new key, against 128 locked maps that remove it; worn: with a term of a
#   week, which makes pages restart constantly, against a short one
# spelling_*: another form of a call on a free key, against the plain one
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
#   _of_leases: with leases that others see, too
# pool_N: a trivial closure and its result, N at a time, on eight threads
# pool_tasksN_Wus: N tasks each await one closure of W microseconds at a time; _cpu: CPU time of the process
# bytes_per_waiter: on the heap, and the future itself";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    large::run_if_child();
    lapse::run_if_child();
    let (mut pace, mut only, mut chart, mut is_headline) = (None, None, None, false);
    let (mut traces, mut key_bytes) = (Vec::new(), 4);
    let mut arguments = lexopt::Parser::from_env();
    while let Some(argument) = arguments.next()? {
        match argument {
            lexopt::Arg::Long("quick") => pace = Some(Pace::QUICK),
            lexopt::Arg::Long("headline") => is_headline = true,
            // Cargo passes this to every bench.
            lexopt::Arg::Long("bench") => {}
            lexopt::Arg::Long("only") => only = Some(arguments.value()?.string()?),
            lexopt::Arg::Long("chart") => chart = Some(path(arguments.value()?)),
            lexopt::Arg::Long("trace") => traces.push(path(arguments.value()?)),
            lexopt::Arg::Long("key-bytes") => key_bytes = arguments.value()?.parse()?,
            lexopt::Arg::Short('h') | lexopt::Arg::Long("help") => {
                println!("{HELP}");
                return Ok(());
            }
            other => return Err(other.unexpected().into()),
        }
    }
    if is_headline && only.is_some() || !is_headline && chart.is_some() {
        return Err("`--chart` needs `--headline`, which excludes `--only`".into());
    }
    let pace = pace.unwrap_or(if is_headline { Pace::HEADLINE } else { Pace::FULL });
    let traces = traces.iter().map(|file| Trace::read(file, key_bytes, pace.replayed));
    let mut traces = traces.collect::<Result<Vec<_>, _>>()?;
    if traces.is_empty() {
        traces.push(Trace::zipf(pace.replayed));
    }
    println!("{LEGEND}");
    let mut report = Report::new(only);
    if !is_headline {
        run(report, pace, &traces);
        return Ok(());
    }
    let cases = keyed::headline(&mut report, pace, &traces);
    report.finish();
    print!("{}", Table(&cases));
    if let Some(file) = chart {
        std::fs::write(&file, Chart(&cases).to_string())
            .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    }
    Ok(())
}

/// Resolves a path against the repository, because Cargo runs benches in `benches/`.
fn path(argument: OsString) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").join(argument)
}

fn run(mut report: Report, pace: Pace, traces: &[Trace]) {
    cells::handles(&mut report, pace);
    cells::refusal(&mut report, pace);
    cells::sizes(&mut report, pace);
    growth::growth(&mut report, pace);
    memory::memory(&mut report);
    expiry::expirations(&mut report, pace);
    expiry::steady(&mut report, pace);
    expiry::grants_while_sweeping(&mut report, pace);
    timers::timers(&mut report, pace);
    handover::handover(&mut report, pace);
    convoy::convoys(&mut report, pace);
    claims::claims(&mut report, pace);
    pool::pool(&mut report, pace);
    permits::permits(&mut report, pace);
    requests::requests(&mut report, pace);
    sessions::sessions(&mut report, pace);
    session_values::session_values(&mut report, pace);
    lapse::lapses(&mut report, pace);
    one_off::one_off_keys(&mut report, pace);
    spellings::spellings(&mut report, pace);
    values::values(&mut report, pace);
    large::large_pools(&mut report, pace);
    keyed::keyed(&mut report, pace, traces);
    report.finish();
}
