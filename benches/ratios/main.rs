//! Compares leasehold with what users would write or install instead: `cargo bench --bench ratios -- [OPTIONS]`.
//!
//! A *cell* is one comparison, and one line of output. [`groups`] lists the files that measure cells, and [`publish`]
//! turns the lines into the manual's tables. A run fails if a side does not do the work that its cell names, but never
//! because of a ratio.

mod actors;
mod bursts;
mod busy;
mod calls;
mod cells;
mod claims;
mod convoy;
mod everyday;
mod goodput;
mod groups;
mod growth;
mod handover;
mod held;
mod keyed;
mod lapse;
mod large;
mod lasting;
mod lateness;
mod measure;
mod memory;
mod million;
mod observed;
mod on_demand;
mod one_off;
mod permits;
mod plain;
mod pool;
mod publish;
mod registry;
mod report;
mod requests;
mod runner;
mod session_values;
mod svg;
mod tail;
mod transfers;
mod turnover;
mod values;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use groups::{GROUPS, Group};
use keyed::chart::Table;
use keyed::replay::Trace;
use lexopt::Arg::{Long, Short};
use lexopt::ValueExt;
use measure::Pace;
use publish::MANUAL;
use publish::results::Results;
use report::Report;

const HELP: &str = "\
Compares leasehold with other maps, locks and pools, and prints one line per cell.

Usage: ratios [--quick] [--only SUBSTRING] [--repeated] [--publish | --headline] [--chart FILE]
              [--trace FILE]... [--key-bytes N]

  --quick           fewer and shorter rounds: a few minutes, and less steady
  --only SUBSTRING  only the cells with this in their names, say `key1m` or `/dashmap`
  --repeated        only the cells that `--publish` repeats: the README's peers of `Leases`, and the calls of
                    `LeaseTable` with the cells that share their rounds
  --publish         measures the cells that the manual quotes, and rewrites its tables, docs/load.svg and
                    benches/ratios/results.txt; with `--only` or `--repeated`, the other cells keep their saved results.
                    The cells of `--repeated` run three times, minutes apart, and the pages show their medians
  --headline        only a free key, a guarded request and contended keys, with tables: under two minutes
  --chart FILE      draws the chart of `--publish` or `--headline` into this SVG file
  --trace FILE      replays an access trace instead of a synthetic one: big-endian keys, decompressed with `xz`
                    if FILE ends in .xz
  --key-bytes N     the size of a key in the traces, from 1 to 8; 4 by default

Paths are relative to the repository.";

/// How to read the lines.
const LEGEND: &str = "\
# ours_ns, ref_ns: nanoseconds per operation, in the round whose ratio is the median; cells that share
#   a baseline may be scaled to its median time
# _t2: two threads; an operation is wall time x 2 / operations of both
# NAME/BASELINE: what `ref_ns` measures; best: the fastest peer in that workload
# The file above a group of cells describes and measures them.";

/// How often `--publish` measures the cells of `--repeated`.
const RUNS: usize = 3;
/// The least time between the starts of two such runs, so that they can find the host in different states.
const RUN_INTERVAL: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Cells,
    Publish,
    Headline,
}

struct Options {
    mode: Mode,
    only: Option<String>,
    is_repeated_only: bool,
    is_quick: bool,
    chart: Option<PathBuf>,
    traces: Vec<PathBuf>,
    key_bytes: usize,
}

impl Options {
    fn from_arguments() -> Result<Self, lexopt::Error> {
        let mut options = Self {
            mode: Mode::Cells,
            only: None,
            is_repeated_only: false,
            is_quick: false,
            chart: None,
            traces: Vec::new(),
            key_bytes: 4,
        };
        let mut arguments = lexopt::Parser::from_env();
        while let Some(argument) = arguments.next()? {
            match argument {
                Long("quick") => options.is_quick = true,
                Long("repeated") => options.is_repeated_only = true,
                Long("headline") => options.select(Mode::Headline)?,
                Long("only") => options.only = Some(arguments.value()?.string()?),
                Long("publish") => options.select(Mode::Publish)?,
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
        if options.mode == Mode::Cells && options.chart.is_some() {
            return Err("`--chart` needs `--publish` or `--headline`".into());
        }
        if options.mode == Mode::Headline && options.is_partial() {
            return Err("`--only` and `--repeated` exclude `--headline`".into());
        }
        Ok(options)
    }

    fn select(&mut self, mode: Mode) -> Result<(), lexopt::Error> {
        if self.mode != Mode::Cells && self.mode != mode {
            return Err("`--publish` and `--headline` exclude each other".into());
        }
        self.mode = mode;
        Ok(())
    }

    fn is_partial(&self) -> bool {
        self.only.is_some() || self.is_repeated_only
    }

    fn pace(&self) -> Pace {
        match self.mode {
            _ if self.is_quick => Pace::QUICK,
            Mode::Cells => Pace::FULL,
            Mode::Publish => Pace::PUBLISHED,
            Mode::Headline => Pace::HEADLINE,
        }
    }

    fn report(&self) -> Report {
        let among = (self.mode == Mode::Publish).then(publish::cells);
        Report { substrings: Vec::from_iter(self.only.clone()), among }
    }

    fn read_traces(&self) -> Result<Vec<Trace>, String> {
        let length = self.pace().replayed;
        if self.traces.is_empty() {
            return Ok(vec![Trace::zipf(length)]);
        }
        self.traces.iter().map(|file| Trace::read(file, self.key_bytes, length)).collect()
    }

    /// Returns the options that shape a published run, without the folders of its traces.
    fn published_arguments(&self) -> String {
        let mut text = String::from("--publish");
        if self.is_quick {
            text += " --quick";
        }
        if self.is_repeated_only {
            text += " --repeated";
        }
        if let Some(substring) = &self.only {
            text += &format!(" --only {substring}");
        }
        for file in self.traces.iter().filter_map(|file| file.file_name()) {
            text += &format!(" --trace {}", file.to_string_lossy());
        }
        text
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    bursts::run_if_child();
    lapse::run_if_child();
    let options = Options::from_arguments()?;
    let traces = options.read_traces()?;
    if let Some(group) = Group::of_this_process() {
        let mut report = options.report();
        if options.is_repeated_only {
            report.substrings.extend(group.repeated_cells.map(String::from));
        }
        group.measure(&report, options.pace(), &traces);
        return Ok(());
    }
    // Before anything is measured, and in every mode, so that a run without `--publish` checks it too.
    publish::check_markers()?;
    println!("{LEGEND}");
    match options.mode {
        Mode::Cells => run_groups(options.is_repeated_only, |_, _| Ok(())),
        Mode::Publish => run_for_pages(&options),
        Mode::Headline => {
            let cases = keyed::headline(&options.report(), options.pace(), &traces);
            print!("{}", Table(&cases));
            if let Some(file) = options.chart {
                save(&file, &keyed::chart::draw(&cases).to_string())?;
            }
            Ok(())
        }
    }
}

/// Runs every selected group, also after one has failed, and passes on the output of those with selected cells.
fn run_groups(
    is_repeated_only: bool,
    mut keep: impl FnMut(&Group, &str) -> Result<(), String>,
) -> Result<(), Box<dyn Error>> {
    let mut failures = 0;
    for group in GROUPS.iter().filter(|group| group.repeated_cells.is_some() || !is_repeated_only) {
        let output = group.run_in_child(is_repeated_only)?;
        failures += usize::from(output.has_failed);
        if !output.text.is_empty() {
            keep(group, &output.text)?;
        }
    }
    if failures > 0 {
        return Err(format!("{failures} of the groups failed: see the lines with FAILED").into());
    }
    Ok(())
}

/// Runs the selected groups, and then repeats the cells of `--repeated`. A failure does not stop the later runs.
fn run_for_medians(options: &Options, results: &mut Results) -> Result<(), Box<dyn Error>> {
    let mut outcome = Ok(());
    let mut next_start = Instant::now();
    for run in 1..=RUNS {
        println!("\n# run {run} of {RUNS}");
        thread::sleep(next_start.saturating_duration_since(Instant::now()));
        let start = Instant::now();
        let of_run = run_groups(options.is_repeated_only || run > 1, |group, text| {
            // There is nothing to wait for if `--only` selects no repeated cell.
            if !options.is_quick && group.repeated_cells.is_some_and(|it| text.contains(it)) {
                next_start = start + RUN_INTERVAL;
            }
            results.add_group(text);
            // Saves after each group, so that an interrupted command keeps what it has measured.
            results.save()
        });
        outcome = outcome.and(of_run);
    }
    outcome
}

fn run_for_pages(options: &Options) -> Result<(), Box<dyn Error>> {
    let chart = options.chart.clone().unwrap_or_else(|| path("docs/load.svg"));
    let mut results = if options.is_partial() { Results::load()? } else { Results::default() };
    results.start_command(&options.published_arguments());
    let outcome = run_for_medians(options, &mut results);
    for page in MANUAL {
        page.print(&results);
        page.rewrite(&results)?;
    }
    if let Some(svg) = publish::chart::draw(&results) {
        save(&chart, &svg.to_string())?;
    }
    let mut missing = publish::cells();
    missing.retain(|cell| !results.has(cell));
    if !missing.is_empty() {
        println!("\n# not measured: {}", missing.join(" "));
    }
    outcome
}

fn load(file: &Path) -> Result<String, String> {
    std::fs::read_to_string(file)
        .map_err(|error| format!("cannot read {}: {error}", file.display()))
}

fn save(file: &Path, text: &str) -> Result<(), String> {
    std::fs::write(file, text).map_err(|error| format!("cannot write {}: {error}", file.display()))
}

/// Resolves a path against the repository, because Cargo runs benches in `benches/`.
fn path(argument: impl AsRef<Path>) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").join(argument)
}
