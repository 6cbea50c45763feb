//! Draws the README's chart: the time per request against the number of held keys, and the tail latency.

use super::results::{Field, Results, duration, grouped};
use crate::held::COUNTS;
use crate::svg::{BLUE, FAINT, INK, ORANGE, Point, Stroke, Svg, Text};
use crate::tail::{self, Priority, Subject};

const TITLE: &str =
    "Time per request against the number of held keys, and tail latency on busy CPUs";
const SIZE: Point = (920.0, 400.0);
/// The top and the bottom of both plots.
const TOP: f64 = 72.0;
const BOTTOM: f64 = 302.0;
/// The room for the labels of a vertical axis.
const GUTTER: f64 = 58.0;
const HELD: Panel = Panel { left: 74.0, right: 440.0 };
const TAIL: Panel = Panel { left: 534.0, right: 900.0 };

/// A line in the chart. Ours are solid, and the others dashed.
#[derive(Clone, Copy)]
struct Series {
    label: &'static str,
    colour: &'static str,
    stroke: Stroke,
}

const LEASES: Series = Series { label: "Leases", colour: BLUE, stroke: Stroke::Thick };
const TABLE: Series = Series { label: "LeaseTable", colour: "#7dbde8", stroke: Stroke::Thick };
const DASHMAP: Series = Series { label: "dashmap", colour: ORANGE, stroke: Stroke::Dashed };
const MAPS: Series =
    Series { label: "the faster of two maps", colour: "#1b8a62", stroke: Stroke::Dashed };
const LOCKMAP: Series = Series { label: "lockmap", colour: "#b8478f", stroke: Stroke::Dashed };
const NO_LOCK: Series = Series { label: "no lock", colour: "#8c8c8c", stroke: Stroke::Dashed };

const TAIL_LINES: [(Subject, Series); 5] = [
    (Subject::Leases, LEASES),
    (Subject::Table, TABLE),
    (Subject::Dashmap, DASHMAP),
    (Subject::Lockmap, LOCKMAP),
    (Subject::NoLock, NO_LOCK),
];

impl Series {
    fn draw(self, svg: &mut Svg, points: &[Point]) {
        svg.line(points, self.colour, self.stroke);
        for &point in points {
            svg.dot(point, self.colour);
        }
    }
}

/// The edges of a plot. Its methods take positions as shares of the width and the height.
#[derive(Clone, Copy)]
struct Panel {
    left: f64,
    right: f64,
}

impl Panel {
    fn at(self, across: f64, up: f64) -> Point {
        (self.left + across * (self.right - self.left), BOTTOM - up * (BOTTOM - TOP))
    }

    fn title(self, svg: &mut Svg, title: &str, note: &str) {
        svg.text((self.left - GUTTER, 28.0), Text::Title, title);
        svg.text((self.left - GUTTER, 47.0), Text::Note, note);
    }

    /// Draws evenly spaced horizontal lines, with their labels from the bottom up.
    fn grid(self, svg: &mut Svg, labels: &[String]) {
        for (index, label) in labels.iter().enumerate() {
            let up = index as f64 / (labels.len() - 1) as f64;
            let (x, y) = self.at(0.0, up);
            let colour = if index == 0 { INK } else { FAINT };
            svg.line(&[(x, y), self.at(1.0, up)], colour, Stroke::Thin);
            svg.text((x - 7.0, y + 4.0), Text::RightAligned, label);
        }
    }

    /// Writes a label into the first or the second row below the plot.
    fn label(self, svg: &mut Svg, across: f64, row: u8, label: &str) {
        let (x, y) = self.at(across, 0.0);
        svg.text((x, y + 18.0 * f64::from(row)), Text::Centred, label);
    }

    fn legend(self, svg: &mut Svg, all: &[Series]) {
        let mut x = self.left - GUTTER;
        let y = BOTTOM + 58.0;
        for series in all {
            svg.line(&[(x, y), (x + 13.0, y)], series.colour, series.stroke);
            svg.text((x + 18.0, y + 4.0), Text::Plain, series.label);
            // The font is the reader's, so this allows for a wide one.
            x += 36.0 + 6.8 * series.label.len() as f64;
        }
    }
}

/// Returns the cell and the field of each point.
fn shown() -> Vec<(String, Field)> {
    let mut points = Vec::from_iter(COUNTS.into_iter().flat_map(held_points));
    for &priority in Priority::ALL {
        for (subject, _) in TAIL_LINES {
            points.extend(tail_points(priority, subject));
        }
    }
    points
}

/// Returns the names of the cells that the chart shows.
pub(super) fn cells() -> Vec<String> {
    shown().into_iter().map(|(cell, _)| cell).collect()
}

/// Returns the points of `Leases`, the table and the baseline.
fn held_points(count: usize) -> [(String, Field); 3] {
    let leases = format!("held_u64_{count}_t1/best");
    let table = format!("held_table_u64_{count}_t1/best");
    [(leases.clone(), Field::Ours), (table, Field::Ours), (leases, Field::Baseline)]
}

fn tail_points(priority: Priority, subject: Subject) -> [(String, Field); 3] {
    [Field::P50, Field::P999, Field::Max].map(|field| (tail::cell(priority, subject), field))
}

/// Returns the chart, if all of its cells were measured.
pub(crate) fn draw(results: &Results) -> Option<Svg> {
    if !cells().iter().all(|cell| results.has(cell)) {
        return None;
    }
    let mut svg = Svg::new(TITLE, SIZE);
    held_keys(&mut svg, results);
    tail_latency(&mut svg, results);
    let note =
        "Lower is better. A maximum is the largest of all runs. The cells are held_* and tail_*.";
    svg.text((HELD.left - GUTTER, SIZE.1 - 12.0), Text::Note, note);
    Some(svg)
}

fn value(results: &Results, cell: &str, field: Field) -> f64 {
    results.get(cell, field).expect("all cells of the chart were measured")
}

/// The horizontal axis is logarithmic, and the vertical one starts at zero.
fn held_keys(svg: &mut Svg, results: &Results) {
    let series = [LEASES, TABLE, MAPS];
    let nanos = |count| held_points(count).map(|(cell, field)| value(results, &cell, field));
    HELD.title(svg, "Time per request", "Grant a new key, check a lease, release one. One thread.");
    HELD.legend(svg, &series);

    let slowest = COUNTS.into_iter().flat_map(nanos).fold(0.0, f64::max);
    let step = round_step(slowest / 6.0);
    let steps = (slowest / step as f64).ceil() as usize;
    let label = |index| format!("{} ns", grouped(index * step));
    HELD.grid(svg, &Vec::from_iter((0..=steps).map(label)));

    let decade = |count: usize| (count as f64).log10();
    let [first, .., last] = COUNTS.map(decade);
    let across = |count| 0.04 + 0.9 * (decade(count) - first) / (last - first);
    for count in COUNTS.into_iter().filter(|&count| 10_usize.pow(count.ilog10()) == count) {
        HELD.label(svg, across(count), 1, &grouped(count));
    }
    HELD.label(svg, 0.5, 2, "keys held");

    // In reverse, so that the first series is on top.
    for (index, series) in series.into_iter().enumerate().rev() {
        let at = |count| HELD.at(across(count), nanos(count)[index] / (steps * step) as f64);
        series.draw(svg, &COUNTS.map(at));
    }
}

/// Returns the smallest of 1, 2, 5, 10, 20 and so on that is at least `least`.
fn round_step(least: f64) -> usize {
    let mut steps = (0..).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_usize.pow(power)));
    steps.find(|&step| step as f64 >= least).expect("the sequence has no end")
}

/// The scenarios stand side by side. The vertical axis is logarithmic, from 10 ns.
fn tail_latency(svg: &mut Svg, results: &Results) {
    let latencies = |priority, subject| {
        tail_points(priority, subject).map(|(cell, field)| value(results, &cell, field))
    };
    let note = "Acquire and release a free key, while a neighbour uses other keys.";
    TAIL.title(svg, "Tail latency on busy CPUs", note);
    TAIL.legend(svg, &TAIL_LINES.map(|(_, series)| series));

    let maxima = Priority::ALL
        .iter()
        .flat_map(|&it| TAIL_LINES.map(|(subject, _)| latencies(it, subject)[2]));
    let top = maxima.fold(100.0, f64::max).log10().ceil();
    TAIL.grid(svg, &Vec::from_iter((1..=top as i32).map(|power| duration(10_f64.powi(power)))));
    let up = |nanos: f64| (nanos.max(10.0).log10() - 1.0) / (top - 1.0);

    for (index, &priority) in Priority::ALL.iter().enumerate() {
        let across = [0.15, 0.5, 0.85].map(|it| (index as f64 + it) / Priority::ALL.len() as f64);
        for (across, label) in across.into_iter().zip(["p50", "p99.9", "max"]) {
            TAIL.label(svg, across, 1, label);
        }
        let label = match priority {
            Priority::Equal => "equal priorities",
            Priority::Nice19 => "neighbour at nice 19",
        };
        TAIL.label(svg, across[1], 2, label);
        for (subject, series) in TAIL_LINES.into_iter().rev() {
            let nanos = latencies(priority, subject);
            series.draw(svg, &[0, 1, 2].map(|at| TAIL.at(across[at], up(nanos[at]))));
        }
    }
}
