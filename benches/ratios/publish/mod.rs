//! Writes the tables of the README, `docs/performance.md` and `benches/README.md`.
//!
//! A page marks the place of each table with `<!-- ratios: NAME -->` and `<!-- end -->`. What is between them is replaced,
//! so change its labels in [`tables`] or [`summaries`]. `--publish --only no_cell` then rewrites the pages without
//! measuring. The prose around the tables is written by hand, and quotes no result.

mod bursts;
pub(crate) mod chart;
mod median;
mod on_demand;
pub(crate) mod results;
mod summaries;
mod tables;

use std::collections::BTreeSet;

use bench_support::recurring::Operation;

use self::results::{Field, Results};
use crate::{load, path, save};

const README: Page =
    Page { file: "README.md", summary: ("results", summaries::headlines), tables: &[] };
const PERFORMANCE: Page =
    Page { file: "docs/performance.md", summary: ("overview", summaries::everyday), tables: &[] };
const BENCHES: Page =
    Page { file: "benches/README.md", summary: ("run", summaries::commands), tables: tables::ALL };
pub(crate) const MANUAL: &[Page] = &[README, PERFORMANCE, BENCHES];

/// Returns the names of the cells that a run measures for the pages and the chart.
pub(crate) fn cells() -> Vec<String> {
    let mut cells = chart::cells();
    cells.extend(summaries::cells());
    for table in MANUAL.iter().flat_map(|page| page.tables) {
        cells.extend(table.rows.iter().flat_map(|(_, pattern)| table.cells(pattern)));
    }
    cells.sort();
    cells.dedup();
    cells
}

/// Fails if a page lacks the markers of one of its tables.
pub(crate) fn check_markers() -> Result<(), String> {
    MANUAL.iter().try_for_each(|page| page.text_with(&Results::default()).map(drop))
}

pub(crate) struct Page {
    file: &'static str,
    /// The name in the marker of the page's first table, and what writes that table.
    summary: (&'static str, fn(&Results) -> String),
    tables: &'static [Table],
}

impl Page {
    /// Returns the name and the text of each table.
    fn blocks(&self, results: &Results) -> Vec<(&'static str, String)> {
        let (name, write) = self.summary;
        let mut blocks = vec![(name, write(results))];
        blocks.extend(self.tables.iter().map(|it| (it.name, it.to_markdown(results))));
        blocks
    }

    pub(crate) fn print(&self, results: &Results) {
        println!("\n# {}", self.file);
        for (_, block) in self.blocks(results) {
            print!("\n{block}");
        }
    }

    pub(crate) fn rewrite(&self, results: &Results) -> Result<(), String> {
        save(&path(self.file), &self.text_with(results)?)
    }

    /// Returns the page with these results between its markers.
    fn text_with(&self, results: &Results) -> Result<String, String> {
        let mut text = load(&path(self.file))?;
        for (name, block) in self.blocks(results) {
            let marker = format!("<!-- ratios: {name} -->");
            let unmarked = || format!("{} lacks `{marker}` or its `<!-- end -->`", self.file);
            let (before, rest) = text.split_once(&marker).ok_or_else(unmarked)?;
            // The next comment must be the end, or the prose up to a later one would be lost.
            let after = rest.split_once("<!--").and_then(|(_, rest)| rest.strip_prefix(" end -->"));
            let after = after.ok_or_else(unmarked)?;
            text = format!("{before}{marker}\n{block}<!-- end -->{after}");
        }
        Ok(text)
    }
}

struct Table {
    /// The name in the page's marker.
    name: &'static str,
    /// The headings of the labels, separated by `|`.
    heading: &'static str,
    columns: &'static [Column],
    /// The labels of each row, and the name of its cells, in which each column fills in `*`.
    rows: &'static [(&'static str, &'static str)],
}

struct Column {
    heading: &'static str,
    /// What replaces each `*` in a row's pattern.
    fills: &'static [&'static str],
    field: Field,
}

impl Table {
    /// Returns the name of a row's cell in a column. A row without `*` has only the cell of the last column.
    fn cell(&self, pattern: &str, column: &Column) -> Option<String> {
        if !pattern.contains('*') && column.fills != self.columns.last()?.fills {
            return None;
        }
        let name = cell_name(pattern, column.fills);
        // apalis runs only async handlers.
        if name.starts_with("runner_threads_") && name.ends_with("/apalis") {
            return None;
        }
        Some(name)
    }

    /// Returns the cells of a row.
    fn cells(&self, pattern: &str) -> impl Iterator<Item = String> {
        self.columns.iter().filter_map(move |column| self.cell(pattern, column))
    }

    /// Returns how often the cells of a row were measured, such as "3", or "1 or 3".
    fn runs(&self, pattern: &str, results: &Results) -> String {
        let counts = BTreeSet::from_iter(self.cells(pattern).map(|cell| results.runs(&cell)));
        Vec::from_iter(counts.iter().map(usize::to_string)).join(" or ")
    }

    fn to_markdown(&self, results: &Results) -> String {
        let mut rows = Vec::new();
        for &(labels, pattern) in self.rows {
            let entry = |column: &Column| match self.cell(pattern, column) {
                Some(cell) => results.show(&cell, column.field),
                None => String::new(),
            };
            let mut row = vec![labels.to_owned()];
            row.extend(self.columns.iter().map(entry));
            row.extend([self.runs(pattern, results), format!("`{pattern}`")]);
            rows.push(row);
        }
        let headings = Vec::from_iter(self.columns.iter().map(|column| column.heading));
        markdown(&format!("{} | {} | Runs | Cell", self.heading, headings.join(" | ")), &rows)
    }
}

/// Returns a name in which each `*` is replaced by the next of `fills`.
fn cell_name(pattern: &str, fills: &[&str]) -> String {
    let name = fills.iter().fold(pattern.to_owned(), |name, fill| name.replacen('*', fill, 1));
    // The cells of the table's recurring keys have no suffix for one thread.
    let is_recurring = Operation::ALL.iter().any(|it| name.starts_with(it.name()));
    if is_recurring { name.replace("_t1", "") } else { name }
}

/// Returns a table, and the blank line that ends it. The headings are separated by `|`.
fn markdown(headings: &str, rows: &[Vec<String>]) -> String {
    let rule = "---|".repeat(headings.split('|').count());
    let mut text = format!("| {headings} |\n|{rule}\n");
    for row in rows {
        text += &format!("| {} |\n", row.join(" | "));
    }
    text + "\n"
}
