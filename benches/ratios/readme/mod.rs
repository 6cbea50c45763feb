//! Everything that the README quotes: its tables in Markdown, and its chart.

mod chart;
mod tables;

use std::env::consts::{ARCH, OS};
use std::{fs, thread};

use crate::held::{self, COUNTS};
use crate::keyed::replay::Trace;
use crate::measure::Pace;
use crate::report::Report;
use crate::svg::Svg;
use crate::tail;

/// Measures, prints the tables, and returns the chart. `run` measures the cells that a report selects.
pub(crate) fn readme(pace: Pace, traces: &[Trace], run: fn(&mut Report, Pace, &[Trace])) -> Svg {
    let mut cells = Report::of_cells(tables::cells());
    run(&mut cells, pace, traces);

    let mut curves = Report::new(None);
    let scenarios = tail::tail(&mut curves, pace);
    let [one_thread, two_threads] =
        [1, 2].map(|threads| held::curve::<u64>(&mut curves, pace, &COUNTS, threads));
    cells.finish();
    curves.finish();

    let machine = machine();
    println!("\nMeasured on {machine}.");
    tables::calls(&cells);
    tables::held("one thread", &one_thread);
    tables::held("each of two threads", &two_threads);
    tables::tail(&scenarios);
    tables::ratios(&cells);
    chart::draw(&one_thread, &scenarios, &machine)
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
fn duration(nanos: f64) -> String {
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
fn grouped(number: usize) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
    }
}
