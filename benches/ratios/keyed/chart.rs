//! Shows the headline comparison as an SVG bar chart and as a Markdown table.

use std::fmt::{self, Display, Formatter};

use crate::measure::{Figure, geometric_mean};
use crate::report::Report;
use crate::svg::{BLUE, FAINT, INK, ORANGE, Stroke, Svg, Text};

const TITLE: &str = "Time per request, relative to the fastest other keyed lock";
const LEGEND: &str = "Shorter is better. The line marks equal speed. A pointed bar is cut off.";
const HEADINGS: [&str; 4] = ["Ratio", "leasehold", "Fastest peer", "p99.9 wait: ours, peer's"];

const MARGIN: f64 = 16.0;
/// The baseline of the headings.
const TOP: f64 = 74.0;
const ROW: f64 = 22.0;
/// The left edges of the columns.
const COLUMNS: [f64; 4] = [290.0, 545.0, 630.0, 790.0];
const WIDTH: f64 = 980.0;
/// The length of a bar with ratio 1, in pixels.
const UNIT: f64 = 75.0;
const RATIO_MAX: f64 = 2.5;

/// One workload, beside its fastest peer.
pub(crate) struct Bar {
    pub(super) label: String,
    pub(super) figure: Figure,
    pub(super) peer: &'static str,
    /// The 99.9th percentiles of our waits and of the peer's, in nanoseconds.
    pub(super) waits: Option<[f64; 2]>,
}

impl Bar {
    /// Returns the geometric mean of workloads, each of which has its own fastest peer.
    pub(super) fn mean(label: String, parts: &[Self]) -> Self {
        let figure = Figure::mean(&Vec::from_iter(parts.iter().map(|part| part.figure)));
        // A wait below the clock's resolution would make the mean zero.
        let wait = |side: usize| {
            geometric_mean(parts.iter().map(|part| part.waits.map_or(1e3, |it| it[side].max(1e3))))
        };
        let is_unanimous = parts.iter().all(|part| part.peer == parts[0].peer);
        let peer = if is_unanimous { parts[0].peer } else { "best of each" };
        Self { label, figure, peer, waits: parts[0].waits.map(|_| [0, 1].map(wait)) }
    }

    pub(super) fn report(&self, report: &Report, cell: &str) {
        report.times_and_waits(cell, self.figure, self.waits);
    }

    fn cells(&self) -> [String; 4] {
        let Figure { ours, reference, ratio } = self.figure;
        let waits = self.waits.map(|waits| waits.map(|nanos| format!("{:.0} µs", nanos / 1e3)));
        [
            format!("{ratio:.2}×"),
            format!("{ours:.0} ns"),
            format!("{reference:.0} ns, {}", self.peer),
            waits.unwrap_or_default().join(", ").trim_matches([',', ' ']).into(),
        ]
    }
}

/// One of the headline cases.
pub(crate) struct Case {
    pub(super) title: &'static str,
    pub(super) peers: &'static str,
    pub(super) bars: Vec<Bar>,
}

pub(crate) struct Table<'a>(pub(crate) &'a [Case]);

impl Display for Table<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for Case { title, peers, bars } in self.0 {
            writeln!(f, "\n{title}, against {peers}:\n")?;
            writeln!(f, "| Workload | {} |\n|---|---|---|---|---|", HEADINGS.join(" | "))?;
            for bar in bars {
                writeln!(f, "| {} | {} |", bar.label, bar.cells().join(" | "))?;
            }
        }
        Ok(())
    }
}

pub(crate) fn draw(cases: &[Case]) -> Svg {
    let rows: usize = cases.iter().map(|case| case.bars.len() + 1).sum();
    let height = TOP + rows as f64 * ROW + cases.len() as f64 * MARGIN / 2.0 + MARGIN;
    let mut svg = Svg::new(TITLE, (WIDTH, height));
    svg.text((MARGIN, 26.0), Text::Title, TITLE);
    svg.text((MARGIN, 46.0), Text::Note, LEGEND);
    for (x, heading) in COLUMNS.into_iter().zip(HEADINGS) {
        svg.text((x, TOP), Text::Bold, heading);
    }
    let mut y = TOP;
    for Case { title, peers, bars } in cases {
        y += ROW + MARGIN / 2.0;
        band(&mut svg, y, [MARGIN / 2.0, WIDTH - MARGIN / 2.0], 0.0, FAINT);
        svg.text((MARGIN, y), Text::Bold, title);
        svg.text((COLUMNS[0], y), Text::Plain, &format!("against {peers}"));
        for bar in bars {
            y += ROW;
            row(&mut svg, y, bar);
        }
    }
    svg
}

/// Fills a part of the row whose baseline is `y`. Its right end has a point that is `tip` pixels long.
fn band(svg: &mut Svg, y: f64, [left, right]: [f64; 2], tip: f64, colour: &str) {
    let top = y - 13.0;
    let bottom = y + 5.0;
    let point = (right + tip, (top + bottom) / 2.0);
    svg.polygon(&[(left, top), (right, top), point, (right, bottom), (left, bottom)], colour);
}

fn row(svg: &mut Svg, y: f64, bar: &Bar) {
    let ratio = bar.figure.ratio;
    let left = COLUMNS[0];
    let length = ratio.min(RATIO_MAX) * UNIT;
    let colour = if ratio <= 1.0 { BLUE } else { ORANGE };
    let tip = if ratio > RATIO_MAX { 5.0 } else { 0.0 };
    svg.text((MARGIN, y), Text::Plain, &bar.label);
    band(svg, y, [left, left + length], tip, colour);
    svg.line(&[(left + UNIT, y - 15.0), (left + UNIT, y - 15.0 + ROW)], INK, Stroke::Thin);

    let mut columns = COLUMNS;
    columns[0] += length.max(UNIT) + 9.0;
    for (x, cell) in columns.into_iter().zip(bar.cells()) {
        svg.text((x, y), Text::Plain, &cell);
    }
}
