//! Shows the headline comparison as an SVG bar chart and as a Markdown table.

use std::fmt::{self, Display, Formatter};

use crate::measure::Figure;
use crate::report::Report;

const TITLE: &str = "Time per request, relative to the fastest other keyed lock";
const LEGEND: &str = "Shorter is better. The line marks equal speed. A pointed bar is cut off.";
const HEADINGS: [&str; 4] = ["Ratio", "leasehold", "Fastest peer", "p99.9 wait: ours, peer's"];

const MARGIN: usize = 16;
const TOP: usize = 62;
const ROW: usize = 22;
/// The left edges of the columns.
const COLUMNS: [usize; 4] = [290, 545, 630, 790];
const WIDTH: usize = 980;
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
        let mean = |value: &dyn Fn(&Self) -> f64| {
            (parts.iter().map(|part| value(part).ln()).sum::<f64>() / parts.len() as f64).exp()
        };
        let figure = Figure {
            ours: mean(&|part| part.figure.ours),
            reference: mean(&|part| part.figure.reference),
            ratio: mean(&|part| part.figure.ratio),
        };
        // A wait below the clock's resolution would make the mean zero.
        let wait = |side: usize| mean(&|part| part.waits.map_or(1e3, |it| it[side].max(1e3)));
        let is_unanimous = parts.iter().all(|part| part.peer == parts[0].peer);
        let peer = if is_unanimous { parts[0].peer } else { "best of each" };
        Self { label, figure, peer, waits: parts[0].waits.map(|_| [0, 1].map(wait)) }
    }

    pub(super) fn report(&self, report: &mut Report, cell: &str) {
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

pub(crate) struct Chart<'a>(pub(crate) &'a [Case]);

impl Display for Chart<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let rows: usize = self.0.iter().map(|case| case.bars.len() + 1).sum();
        let height = TOP + (rows + 1) * ROW + self.0.len() * MARGIN / 2 + MARGIN / 2;
        write!(f, r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" "#)?;
        writeln!(f, r##"font-family="sans-serif" font-size="12" fill="#222" role="img">"##)?;
        writeln!(f, r#"<title>{TITLE}</title><rect width="100%" height="100%" fill="white"/>"#)?;
        writeln!(
            f,
            r#"<text x="{MARGIN}" y="26" font-size="15" font-weight="bold">{TITLE}</text>"#
        )?;
        text(f, MARGIN, 34, LEGEND)?;
        for (x, heading) in COLUMNS.into_iter().zip(HEADINGS) {
            text(f, x, TOP, &format!(r#"<tspan font-weight="bold">{heading}</tspan>"#))?;
        }
        let mut y = TOP;
        for Case { title, peers, bars } in self.0 {
            y += ROW + MARGIN / 2;
            let (top, width) = (y - 3, WIDTH - MARGIN);
            writeln!(
                f,
                r##"<path d="M{} {top}H{}v20H{0}z" fill="#eee"/>"##,
                MARGIN / 2,
                width + MARGIN / 2
            )?;
            text(
                f,
                MARGIN,
                y,
                &format!(r#"<tspan font-weight="bold">{title}</tspan>, against {peers}"#),
            )?;
            for bar in bars {
                y += ROW;
                row(f, y, bar)?;
            }
        }
        writeln!(f, "</svg>")
    }
}

fn text(f: &mut Formatter<'_>, x: usize, top: usize, markup: &str) -> fmt::Result {
    writeln!(f, r#"<text x="{x}" y="{}">{markup}</text>"#, top + 12)
}

fn row(f: &mut Formatter<'_>, y: usize, bar: &Bar) -> fmt::Result {
    let (ratio, left) = (bar.figure.ratio, COLUMNS[0]);
    let length = ratio.min(RATIO_MAX) * UNIT;
    let color = if ratio <= 1.0 { "#2b7bba" } else { "#e08a2e" };
    let end = if ratio > RATIO_MAX { "l5 8l-5 8" } else { "v16" };
    text(f, MARGIN, y, &bar.label)?;
    writeln!(f, r#"<path d="M{left} {y}h{length:.1}{end}H{left}z" fill="{color}"/>"#)?;
    writeln!(f, r##"<path d="M{} {}v{ROW}" stroke="#222"/>"##, left + UNIT as usize, y - 3)?;
    let mut columns = COLUMNS;
    columns[0] += length.max(UNIT) as usize + 9;
    columns.into_iter().zip(bar.cells()).try_for_each(|(x, cell)| text(f, x, y, &cell))
}
