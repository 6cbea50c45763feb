//! Shows the keyed-lock comparison as an SVG bar chart and as a Markdown table.

use std::fmt::{self, Display, Formatter};

const PANELS: [&str; 3] = ["Holder per thread", "Shared holder", "Holder per request"];
const TITLE: &str = "Acquire and release through Leases, relative to the fastest other keyed lock";
const LEGEND: &str =
    "Time ratio; shorter is better. The line marks equal speed. A pointed bar is cut off.";

const MARGIN: usize = 16;
const LEFT: usize = 290;
const TOP: usize = 88;
const ROW: usize = 22;
const PANEL: usize = 165;
const PEER_LEFT: usize = LEFT + PANELS.len() * PANEL;
const WIDTH: usize = PEER_LEFT + 160;
/// The length of a bar with ratio 1, in pixels.
const UNIT: f64 = 45.0;
const RATIO_MAX: f64 = 2.5;

/// The results of one workload.
pub(crate) struct Row {
    pub(super) label: String,
    /// Our time over the peer's, for each panel that applies.
    pub(super) ratios: [Option<f64>; PANELS.len()],
    pub(super) peer: &'static str,
    pub(super) peer_nanos: f64,
}

pub(crate) struct Table<'a>(pub(crate) &'a [Row]);

impl Display for Table<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "| Workload | {} | Fastest peer |\n|---|---|---|---|---|", PANELS.join(" | "))?;
        self.0.iter().try_for_each(|Row { label, ratios, peer, peer_nanos }| {
            let ratios =
                ratios.map(|ratio| ratio.map_or_else(String::new, |it| format!("{it:.2}")));
            writeln!(f, "| {label} | {} | {peer}, {peer_nanos:.0} ns |", ratios.join(" | "))
        })
    }
}

pub(crate) struct Chart<'a>(pub(crate) &'a [Row]);

impl Display for Chart<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let bottom = TOP + self.0.len() * ROW;
        let height = bottom + MARGIN;
        write!(f, r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" "#)?;
        writeln!(f, r##"font-family="sans-serif" font-size="12" fill="#222" role="img">"##)?;
        writeln!(f, r#"<title>{TITLE}</title><rect width="100%" height="100%" fill="white"/>"#)?;
        writeln!(
            f,
            r#"<g font-weight="bold"><text x="{MARGIN}" y="26" font-size="15">{TITLE}</text>"#
        )?;
        for (panel, heading) in PANELS.iter().chain(&["Fastest peer"]).enumerate() {
            text(f, LEFT + panel * PANEL, TOP - ROW, heading)?;
        }
        writeln!(f, "</g>")?;
        text(f, MARGIN, 34, LEGEND)?;
        for (row, y) in self.0.iter().zip((TOP..).step_by(ROW)) {
            text(f, MARGIN, y, &row.label)?;
            for (ratio, x) in row.ratios.iter().zip((LEFT..).step_by(PANEL)) {
                ratio.map_or(Ok(()), |ratio| bar(f, x, y, ratio))?;
            }
            text(f, PEER_LEFT, y, &format!("{}, {:.0} ns", row.peer, row.peer_nanos))?;
        }
        for panel in 0..PANELS.len() {
            let x = LEFT + panel * PANEL + UNIT as usize;
            writeln!(f, r##"<path d="M{x} {}V{}" stroke="#222"/>"##, TOP - 4, bottom - 2)?;
        }
        writeln!(f, "</svg>")
    }
}

fn text(f: &mut Formatter<'_>, x: usize, top: usize, text: &str) -> fmt::Result {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    writeln!(f, r#"<text x="{x}" y="{}">{text}</text>"#, top + 12)
}

fn bar(f: &mut Formatter<'_>, x: usize, y: usize, ratio: f64) -> fmt::Result {
    let length = ratio.min(RATIO_MAX) * UNIT;
    let color = if ratio <= 1.0 { "#2b7bba" } else { "#e08a2e" };
    let end = if ratio > RATIO_MAX { "l5 8l-5 8" } else { "v16" };
    writeln!(f, r#"<path d="M{x} {y}h{length:.1}{end}H{x}z" fill="{color}"/>"#)?;
    let decimals = if ratio < 10.0 { 2 } else { 0 };
    text(f, x + length.max(UNIT) as usize + 7, y, &format!("{ratio:.decimals$}×"))
}
