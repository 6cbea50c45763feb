//! The output: one line per cell, `cell NAME FIELD VALUE [FIELD VALUE]...`.

use crate::measure::Figure;

/// Prints the selected cells.
pub(crate) struct Report {
    /// The name of a selected cell contains all of these.
    pub(crate) substrings: Vec<String>,
    /// The cells to select from, or `None` for all.
    pub(crate) among: Option<Vec<String>>,
}

impl Report {
    /// Returns whether the cell was selected.
    pub(crate) fn wants(&self, name: &str) -> bool {
        let is_listed = |names: &Vec<String>| names.iter().any(|it| it == name);
        self.substrings.iter().all(|it| name.contains(it))
            && self.among.as_ref().is_none_or(is_listed)
    }

    /// Prints a cell that compares two times.
    pub(crate) fn times(&self, name: &str, figure: Figure) {
        self.times_and_waits(name, figure, None);
    }

    /// Prints a cell that compares two times, with the 99.9th percentiles of the waits in nanoseconds.
    pub(crate) fn times_and_waits(&self, name: &str, figure: Figure, waits: Option<[f64; 2]>) {
        let mut fields = time_fields(figure);
        if let Some([ours, reference]) = waits {
            fields += &format!(" ours_p999_ns {ours:.0} ref_p999_ns {reference:.0}");
        }
        self.cell(name, &fields);
    }

    /// Prints a cell that compares two times, and names the peer that was the fastest.
    pub(crate) fn times_and_peer(&self, name: &str, figure: Figure, peer: &str) {
        self.cell(name, &format!("{} peer {peer}", time_fields(figure)));
    }

    /// Prints a cell that compares two amounts.
    pub(crate) fn amounts(&self, name: &str, unit: &str, figure: Figure) {
        let Figure { ours, reference, ratio } = figure;
        self.cell(
            name,
            &format!("ours_{unit} {ours:.0} ref_{unit} {reference:.0} ratio {ratio:.3}"),
        );
    }

    /// Prints a cell that is an amount.
    pub(crate) fn amount(&self, name: &str, unit: &str, amount: f64) {
        self.cell(name, &format!("{unit} {amount}"));
    }

    pub(crate) fn cell(&self, name: &str, fields: &str) {
        if self.wants(name) {
            println!("cell {name} {fields}");
        }
    }
}

fn time_fields(Figure { ours, reference, ratio }: Figure) -> String {
    format!("ours_ns {ours:.2} ref_ns {reference:.2} ratio {ratio:.3}")
}
