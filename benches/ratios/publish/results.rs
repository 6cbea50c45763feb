//! The saved output of the benchmark, which is the only source of the published results.

use std::env::consts::{ARCH, OS};
use std::{fs, thread};

use super::median;
use crate::{load, path, save};

const FILE: &str = "benches/ratios/results.txt";
/// Starts a line with a command and its machine.
const RUN: &str = "run ";
/// Stands for the value of a missing cell.
pub(super) const UNMEASURED: &str = "unmeasured";

#[derive(Default)]
pub(crate) struct Results {
    /// The oldest comes first. Each cell is in only one of them.
    commands: Vec<Command>,
}

struct Command {
    /// The command line and the machine.
    heading: String,
    /// The lines of each group of cells. A group appears once for each of its runs.
    groups: Vec<String>,
}

impl Command {
    fn cells(&self) -> impl Iterator<Item = (&str, &str)> {
        self.groups.iter().flat_map(|group| cells_in(group))
    }
}

impl Results {
    /// Reads the file, in which blank lines separate the headings and the groups.
    pub(crate) fn load() -> Result<Self, String> {
        let text = load(&path(FILE))?.replace("\r\n", "\n");
        let mut commands = Vec::new();
        for paragraph in text.trim().split("\n\n") {
            if let Some(heading) = paragraph.strip_prefix(RUN) {
                commands.push(Command { heading: heading.into(), groups: Vec::new() });
            } else {
                let command =
                    commands.last_mut().ok_or(format!("{FILE} must start with `{RUN}`"))?;
                command.groups.push(paragraph.into());
            }
        }
        Ok(Self { commands })
    }

    pub(crate) fn save(&self) -> Result<(), String> {
        let text = |it: &Command| format!("{RUN}{}\n\n{}\n", it.heading, it.groups.join("\n\n"));
        let commands = Vec::from_iter(self.commands_with_results().map(text));
        save(&path(FILE), &commands.join("\n"))
    }

    /// Starts a command on this machine.
    pub(crate) fn start_command(&mut self, arguments: &str) {
        let heading = format!("`cargo bench --bench ratios -- {arguments}` on {}", machine());
        self.commands.push(Command { heading, groups: Vec::new() });
    }

    /// Adds the output of a group to the current command, and removes its cells from the earlier ones.
    pub(crate) fn add_group(&mut self, lines: &str) {
        let (current, earlier) = self.commands.split_last_mut().expect("a command has started");
        let is_replaced =
            |line: &str| cells_in(line).any(|(old, _)| cells_in(lines).any(|(new, _)| new == old));
        for command in earlier {
            for group in &mut command.groups {
                *group = Vec::from_iter(group.lines().filter(|line| !is_replaced(line))).join("\n");
            }
            command.groups.retain(|group| cells_in(group).next().is_some());
        }
        current.groups.push(lines.trim().into());
    }

    fn commands_with_results(&self) -> impl Iterator<Item = &Command> {
        self.commands.iter().filter(|command| !command.groups.is_empty())
    }

    /// Returns each command with results here, and its machine.
    pub(super) fn commands(&self) -> impl Iterator<Item = (&str, &str)> {
        self.commands_with_results().filter_map(|it| it.heading.rsplit_once(" on "))
    }

    /// Returns the machines of the commands.
    pub(super) fn machines(&self) -> String {
        let mut machines = Vec::from_iter(self.commands().map(|(_, machine)| machine));
        machines.dedup();
        machines.join(" and ")
    }

    /// Returns the fields of a cell in each of its runs.
    fn fields_by_run(&self, cell: &str) -> Vec<&str> {
        let cells = self.commands.iter().flat_map(Command::cells);
        cells.filter(|&(name, _)| name == cell).map(|(_, fields)| fields).collect()
    }

    /// Returns how often a cell was measured.
    pub(super) fn runs(&self, cell: &str) -> usize {
        self.fields_by_run(cell).len()
    }

    /// Returns the fields of a cell, [combined](median::of_runs) if it has several runs.
    fn fields(&self, cell: &str) -> Option<String> {
        let runs = self.fields_by_run(cell);
        (!runs.is_empty()).then(|| median::of_runs(cell, &runs))
    }

    pub(crate) fn has(&self, cell: &str) -> bool {
        self.runs(cell) > 0
    }

    /// Returns the crate that was the fastest peer in a cell if its line names one, and otherwise its baseline.
    pub(super) fn peer(&self, cell: &str) -> String {
        let fields = self.fields(cell).unwrap_or_default();
        let named = fields.split_once(" peer ").or_else(|| cell.split_once('/'));
        let (_, peer) = named.expect("the cell has a baseline");
        peer.to_owned()
    }

    /// Returns a value as the pages show it.
    pub(super) fn show(&self, cell: &str, field: Field) -> String {
        let Some(value) = self.get(cell, field) else { return UNMEASURED.into() };
        let text = field.format(value);
        if let Field::NamedBaseline = field {
            return format!("`{}`, {text}", self.peer(cell));
        }
        text
    }

    pub(super) fn get(&self, cell: &str, field: Field) -> Option<f64> {
        let fields = self.fields(cell)?;
        let mut words = fields.split(' ');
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
    Mebibytes,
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
    /// The time of one pass of the run queue.
    Lag,
    /// The requests that the baseline serves per second.
    BaselineRate,
    /// The requests that we serve, over those that the baseline does.
    Share,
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
            Self::Mebibytes => "mib",
            Self::P50 => "p50_ns",
            Self::P999 => "p999_ns",
            Self::Max => "max_ns",
            Self::CpuPercent => "cpu_percent",
            Self::Lost => "lost",
            Self::BlockedTerms => "blocked_terms",
            Self::Stalls => "over_1ms",
            Self::Requests => "requests",
            Self::Lag => "lag_ns",
            Self::BaselineRate => "ref_per_s",
            Self::Share => "share",
            Self::Amount => return None,
        })
    }

    fn format(self, value: f64) -> String {
        match self {
            Self::Ours
            | Self::Baseline
            | Self::NamedBaseline
            | Self::P50
            | Self::P999
            | Self::Lag
            | Self::Max => duration(value),
            // A loss is bold.
            Self::Ratio if value > 1.005 => format!("**{value:.2}**"),
            Self::Share if value < 0.995 => format!("**{value:.2}**"),
            Self::Ratio | Self::Share => format!("{value:.2}"),
            Self::BaselineRate => format!("{value:.1}"),
            Self::CpuPercent => format!("{value:.2}%"),
            Self::BlockedTerms => format!("{value:.1} TTLs"),
            Self::Lost | Self::Stalls | Self::Requests => grouped(value as usize),
            Self::Amount if 0.0 < value && value < 1.0 => format!("{value:.3}"),
            Self::Mebibytes if value < 9.95 => format!("{value:.1}"),
            Self::Amount | Self::OursBytes | Self::BaselineBytes | Self::Mebibytes => {
                format!("{value:.0}")
            }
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
