//! The output of a run, which is the only source of the published results.

use std::env::consts::{ARCH, OS};
use std::{fs, thread};

use crate::{load, path, save};

const FILE: &str = "benches/ratios/results.txt";
/// Starts a line with the command and the machine of a run.
const RUN: &str = "run ";
/// Stands for the value of a missing cell.
pub(super) const UNMEASURED: &str = "unmeasured";

#[derive(Default)]
pub(crate) struct Results {
    /// The oldest comes first.
    runs: Vec<Run>,
}

struct Run {
    /// The command and the machine.
    heading: String,
    /// The lines of each group of cells.
    groups: Vec<String>,
}

impl Results {
    /// Reads the file, in which blank lines separate the headings and the groups.
    pub(crate) fn load() -> Result<Self, String> {
        let text = load(&path(FILE))?.replace("\r\n", "\n");
        let mut runs = Vec::new();
        for paragraph in text.trim().split("\n\n") {
            if let Some(heading) = paragraph.strip_prefix(RUN) {
                runs.push(Run { heading: heading.into(), groups: Vec::new() });
            } else {
                let run = runs.last_mut().ok_or(format!("{FILE} must start with `{RUN}`"))?;
                run.groups.push(paragraph.into());
            }
        }
        Ok(Self { runs })
    }

    pub(crate) fn save(&self) -> Result<(), String> {
        let text = |run: &Run| format!("{RUN}{}\n\n{}\n", run.heading, run.groups.join("\n\n"));
        let runs = Vec::from_iter(self.runs_with_results().map(text));
        save(&path(FILE), &runs.join("\n"))
    }

    /// Starts a run on this machine.
    pub(crate) fn start_run(&mut self, arguments: &str) {
        let heading = format!("`cargo bench --bench ratios -- {arguments}` on {}", machine());
        self.runs.push(Run { heading, groups: Vec::new() });
    }

    /// Adds the output of a group to the current run, and removes the earlier outputs whose cells it all replaces.
    pub(crate) fn add_group(&mut self, lines: &str) {
        let (current, earlier) = self.runs.split_last_mut().expect("a run has started");
        let is_replaced = |cell: &str| cells_in(lines).any(|(name, _)| name == cell);
        for run in earlier {
            run.groups.retain(|group| !cells_in(group).all(|(name, _)| is_replaced(name)));
        }
        current.groups.push(lines.trim().into());
    }

    fn runs_with_results(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(|run| !run.groups.is_empty())
    }

    /// Returns the machines of the runs.
    pub(super) fn machines(&self) -> String {
        let headings = self.runs_with_results().filter_map(|run| run.heading.split_once("` on "));
        let mut machines = Vec::from_iter(headings.map(|(_, machine)| machine));
        machines.dedup();
        machines.join(" and ")
    }

    /// Returns a sentence that names every run with results here.
    pub(super) fn provenance(&self) -> String {
        let runs = Vec::from_iter(self.runs_with_results().map(|run| run.heading.as_str()));
        if runs.is_empty() {
            return "`cargo bench --bench ratios -- --publish` fills these tables.".into();
        }
        format!("Measured by {}.", runs.join(", and then "))
    }

    /// Returns the fields in the latest line of a cell.
    fn fields(&self, cell: &str) -> Option<&str> {
        let groups = self.runs.iter().flat_map(|run| &run.groups);
        let mut cells = groups.rev().flat_map(|group| cells_in(group));
        cells.find(|&(name, _)| name == cell).map(|(_, fields)| fields)
    }

    pub(crate) fn has(&self, cell: &str) -> bool {
        self.fields(cell).is_some()
    }

    /// Returns the crate that was the fastest peer in a cell, if its line names one.
    pub(super) fn peer(&self, cell: &str) -> Option<&str> {
        self.fields(cell)?.split_once(" peer ").map(|(_, peer)| peer)
    }

    /// Returns a value as the pages show it.
    pub(super) fn show(&self, cell: &str, field: Field) -> String {
        let Some(value) = self.get(cell, field) else { return UNMEASURED.into() };
        let text = field.format(value);
        if let Field::NamedBaseline = field {
            let (_, baseline) = cell.split_once('/').expect("the cell has a baseline");
            return format!("`{}`, {text}", self.peer(cell).unwrap_or(baseline));
        }
        text
    }

    pub(super) fn get(&self, cell: &str, field: Field) -> Option<f64> {
        let mut words = self.fields(cell)?.split(' ');
        if let Some(name) = field.name() {
            words.find(|word| *word == name)?;
        }
        words.find_map(|word| word.parse().ok())
    }
}

/// Returns the name and the fields of each cell in the output of a group.
fn cells_in(lines: &str) -> impl Iterator<Item = (&str, &str)> {
    lines.lines().filter_map(|line| line.strip_prefix("cell ")?.split_once(' '))
}

/// A value in the line of a cell.
#[derive(Clone, Copy)]
pub(super) enum Field {
    Ours,
    Baseline,
    /// The baseline's time, after its name.
    NamedBaseline,
    Ratio,
    OursBytes,
    BaselineBytes,
    P50,
    P999,
    Max,
    CpuPercent,
    Lost,
    /// The terms until the last lease of a blocked executor has passed on.
    BlockedTerms,
    /// The number of requests that took over a millisecond.
    Stalls,
    Requests,
    /// The value of a cell that has only one, whatever its unit.
    Amount,
}

impl Field {
    fn name(self) -> Option<&'static str> {
        Some(match self {
            Self::Ours => "ours_ns",
            Self::Baseline | Self::NamedBaseline => "ref_ns",
            Self::Ratio => "ratio",
            Self::OursBytes => "ours_bytes",
            Self::BaselineBytes => "ref_bytes",
            Self::P50 => "p50_ns",
            Self::P999 => "p999_ns",
            Self::Max => "max_ns",
            Self::CpuPercent => "cpu_percent",
            Self::Lost => "lost",
            Self::BlockedTerms => "blocked_terms",
            Self::Stalls => "over_1ms",
            Self::Requests => "requests",
            Self::Amount => return None,
        })
    }

    pub(super) fn format(self, value: f64) -> String {
        match self {
            Self::Ours
            | Self::Baseline
            | Self::NamedBaseline
            | Self::P50
            | Self::P999
            | Self::Max => duration(value),
            // A loss is bold.
            Self::Ratio if value > 1.005 => format!("**{value:.2}**"),
            Self::Ratio => format!("{value:.2}"),
            Self::CpuPercent => format!("{value:.2}%"),
            Self::BlockedTerms => format!("{value:.1} TTLs"),
            Self::Lost | Self::Stalls | Self::Requests => grouped(value as usize),
            Self::Amount if 0.0 < value && value < 1.0 => format!("{value:.3}"),
            Self::Amount | Self::OursBytes | Self::BaselineBytes => format!("{value:.0}"),
        }
    }
}

/// Returns the number of CPUs, their model if Linux names it, and the operating system.
fn machine() -> String {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = info.lines().find(|line| line.starts_with("model name"));
    let model = line.and_then(|line| line.split_once(':')).map(|(_, model)| model.trim());
    format!("{cpus} CPUs ({}, {OS})", model.unwrap_or(ARCH))
}

/// Formats nanoseconds with a unit that leaves two or three digits.
pub(super) fn duration(nanos: f64) -> String {
    let (amount, unit) = match nanos {
        ..999.5 => (nanos, "ns"),
        ..999_500.0 => (nanos / 1e3, "µs"),
        ..999_500_000.0 => (nanos / 1e6, "ms"),
        _ => (nanos / 1e9, "s"),
    };
    let decimals = usize::from(amount < 9.95 && amount.fract() != 0.0);
    format!("{amount:.decimals$} {unit}")
}

/// Formats a number with a comma before each group of three digits.
pub(super) fn grouped(number: usize) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
    }
}
