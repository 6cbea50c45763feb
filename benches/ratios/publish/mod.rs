//! Writes results into the README and the manual.
//!
//! A page marks the place of each table or list with `<!-- ratios: NAME -->` and `<!-- end -->`. What is between them is
//! replaced, so change its words in [`tables`] or [`lists`]. `--publish --only no_cell` then rewrites the pages without
//! measuring.

pub(crate) mod chart;
mod lists;
pub(crate) mod losses;
pub(crate) mod results;
mod tables;

use self::results::{Field, Results, multiple};
use crate::{load, path, save};

pub(crate) const README: Page = Page { file: "README.md", tables: &[], lists: lists::README };
const PERFORMANCE: Page =
    Page { file: "docs/performance.md", tables: tables::PERFORMANCE, lists: &[] };
const OPERATIONS: Page =
    Page { file: "docs/operations.md", tables: &[tables::TURNOVER], lists: &[] };
pub(crate) const MANUAL: &[Page] = &[README, PERFORMANCE, OPERATIONS];

/// Returns the names of the cells that a run measures for these pages and the chart.
pub(crate) fn cells(pages: &[Page]) -> Vec<String> {
    let mut cells = chart::cells();
    for table in pages.iter().flat_map(|page| page.tables) {
        let shown = table.rows.iter().map(|(_, pattern)| pattern);
        let entries = shown.chain(table.saved_only).flat_map(|pattern| table.entries(pattern));
        cells.extend(entries.map(|(cell, _)| cell));
    }
    for item in pages.iter().flat_map(|page| page.lists).flat_map(|list| list.items) {
        cells.extend(item.values.iter().flat_map(Value::cells));
    }
    cells.sort();
    cells.dedup();
    cells
}

pub(crate) struct Page {
    file: &'static str,
    tables: &'static [Table],
    lists: &'static [List],
}

impl Page {
    /// Returns the name and the text of each generated part.
    fn blocks(&self, results: &Results) -> Vec<(&'static str, String)> {
        let mut blocks = vec![("run", results.provenance())];
        blocks.extend(self.tables.iter().map(|table| (table.name, table.to_markdown(results))));
        blocks.extend(self.lists.iter().map(|list| (list.name, list.to_markdown(results))));
        blocks
    }

    pub(crate) fn print(&self, results: &Results) {
        println!("\n# {}", self.file);
        for (_, block) in self.blocks(results) {
            print!("\n{block}");
        }
    }

    pub(crate) fn rewrite(&self, results: &Results) -> Result<(), String> {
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
        save(&path(self.file), &text)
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
    /// The cells of further rows, which are measured and saved, but not shown.
    saved_only: &'static [&'static str],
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
        let fill_in = |name: String, fill: &&str| name.replacen('*', fill, 1);
        let name = column.fills.iter().fold(pattern.into(), fill_in);
        // These cells have no suffix for one thread.
        Some(if name.starts_with("grant_release_") { name.replace("_t1", "") } else { name })
    }

    /// Returns the cell and the field of each entry in a row.
    fn entries(&self, pattern: &str) -> Vec<(String, Field)> {
        let entry = |column: &Column| Some((self.cell(pattern, column)?, column.field));
        self.columns.iter().filter_map(entry).collect()
    }

    /// Returns the cell and the field of each entry that the page shows.
    fn shown(&self) -> Vec<(String, Field)> {
        self.rows.iter().flat_map(|(_, pattern)| self.entries(pattern)).collect()
    }

    fn to_markdown(&self, results: &Results) -> String {
        let headings = Vec::from_iter(self.columns.iter().map(|column| column.heading));
        let headings = format!("{} | {} | Cell", self.heading, headings.join(" | "));
        let rule = "---|".repeat(headings.split('|').count());
        let mut text = format!("| {headings} |\n|{rule}\n");
        for (labels, pattern) in self.rows {
            let entry = |column: &Column| {
                let Some(cell) = self.cell(pattern, column) else { return String::new() };
                results.show(&cell, column.field)
            };
            let entries = Vec::from_iter(self.columns.iter().map(entry));
            text += &format!("| {labels} | {} | `{pattern}` |\n", entries.join(" | "));
        }
        // A blank line ends the table.
        text + "\n"
    }
}

/// Results in plain words.
struct List {
    /// The name in the page's marker.
    name: &'static str,
    items: &'static [Item],
}

struct Item {
    /// Has a `{}` for each value.
    text: &'static str,
    values: &'static [Value],
}

enum Value {
    Cell(&'static str, Field),
    /// The ratio of a cell, as a multiple.
    Ratio(&'static str),
    /// The largest ratio of these cells, as a multiple.
    Worst(&'static [&'static str]),
    /// The [largest losses](losses) to peers.
    Losses,
}

impl Value {
    /// Returns the cells and fields that it quotes. The losses only repeat what is shown elsewhere.
    fn shown(&self) -> Vec<(String, Field)> {
        match *self {
            Self::Cell(cell, field) => vec![(cell.to_owned(), field)],
            Self::Ratio(cell) => vec![(cell.to_owned(), Field::Ratio)],
            Self::Worst(cells) => cells.iter().map(|&it| (it.to_owned(), Field::Ratio)).collect(),
            Self::Losses => Vec::new(),
        }
    }

    fn cells(&self) -> Vec<String> {
        match self {
            Self::Losses => losses::cells(),
            _ => self.shown().into_iter().map(|(cell, _)| cell).collect(),
        }
    }

    fn show(&self, results: &Results) -> String {
        match *self {
            Self::Cell(cell, field) => results.show(cell, field),
            Self::Ratio(cell) => multiple(results.get(cell, Field::Ratio)),
            Self::Worst(cells) => {
                // A missing cell may be the worst, so it shows as unmeasured.
                let ratio = |cell| results.get(cell, Field::Ratio).unwrap_or(f64::INFINITY);
                let worst = cells.iter().max_by(|a, b| ratio(a).total_cmp(&ratio(b)));
                multiple(results.get(worst.expect("there are cells"), Field::Ratio))
            }
            Self::Losses => losses::largest(results),
        }
    }
}

impl List {
    fn to_markdown(&self, results: &Results) -> String {
        let mut text = String::new();
        for item in self.items {
            assert_eq!(item.text.matches("{}").count(), item.values.len(), "{}", item.text);
            let mut sentence = item.text.to_owned();
            for value in item.values {
                sentence = sentence.replacen("{}", &value.show(results), 1);
            }
            text += &format!("- {sentence}\n");
        }
        text
    }
}
