//! The output: a line for each cell, and at the end one for each level.

use std::collections::HashMap;

use crate::measure::Figure;

/// Prints the selected cells, and remembers whether they reach their levels.
pub(crate) struct Report {
    selection: Selection,
    figures: HashMap<String, Figure>,
    verdicts: Vec<String>,
}

enum Selection {
    Containing(String),
    Named(Vec<String>),
}

impl Report {
    /// Selects all cells, or only those with `only` in their names.
    pub(crate) fn new(only: Option<String>) -> Self {
        Self::of(Selection::Containing(only.unwrap_or_default()))
    }

    /// Selects exactly these cells.
    pub(crate) fn of_cells(names: Vec<String>) -> Self {
        Self::of(Selection::Named(names))
    }

    fn of(selection: Selection) -> Self {
        Self { selection, figures: HashMap::new(), verdicts: Vec::new() }
    }

    /// Returns whether the cell was selected.
    pub(crate) fn wants(&self, name: &str) -> bool {
        match &self.selection {
            Selection::Containing(part) => name.contains(part),
            Selection::Named(names) => names.iter().any(|it| it == name),
        }
    }

    /// Returns the result of a cell that has compared two times.
    pub(crate) fn figure(&self, name: &str) -> Figure {
        *self.figures.get(name).unwrap_or_else(|| panic!("no benchmark has the cell {name}"))
    }

    /// Prints a cell that compares two times.
    pub(crate) fn times(&mut self, name: &str, figure: Figure) {
        self.times_and_waits(name, figure, None);
    }

    /// Prints a cell that compares two times, with the 99.9th percentiles of the waits in nanoseconds.
    pub(crate) fn times_and_waits(&mut self, name: &str, figure: Figure, waits: Option<[f64; 2]>) {
        let Figure { ours, reference, ratio } = figure;
        self.figures.insert(name.into(), figure);
        let mut text = format!("ours_ns {ours:.2} ref_ns {reference:.2} ratio {ratio:.3}");
        if let Some([ours, reference]) = waits {
            text += &format!(" ours_p999_ns {ours:.0} ref_p999_ns {reference:.0}");
        }
        self.cell(name, &text, ratio, &format!("{ratio:.3}"));
    }

    /// Prints a cell that compares two amounts. The level of a lateness applies to ours, and any other to the ratio.
    pub(crate) fn amounts(&mut self, name: &str, unit: &str, figure: Figure) {
        let Figure { ours, reference, ratio } = figure;
        let text = format!("ours_{unit} {ours:.0} ref_{unit} {reference:.0} ratio {ratio:.3}");
        let judged = if name.ends_with("/late") { ours } else { ratio };
        self.cell(name, &text, judged, &format!("{judged:.3}"));
    }

    /// Prints a cell that is an amount.
    pub(crate) fn amount(&mut self, name: &str, unit: &str, amount: f64) {
        // With all digits, so that a single allocation in a million operations shows.
        self.cell(name, &format!("{unit} {amount}"), amount, &amount.to_string());
    }

    fn cell(&mut self, name: &str, text: &str, value: f64, shown: &str) {
        if !self.wants(name) {
            return;
        }
        println!("cell {name} {text}");
        if let Some(level) = Level::of(name) {
            self.verdicts.push(format!("level {name} {shown} {}", level.judge(value)));
        }
    }

    /// Prints whether the cells reached their levels.
    pub(crate) fn finish(&self) {
        for verdict in &self.verdicts {
            println!("{verdict}");
        }
    }
}

/// The limit for the value of a cell.
#[derive(Clone, Copy)]
enum Level {
    AtMost(f64),
    Below(f64),
}

impl Level {
    /// Returns the level of the cell, if it has one.
    fn of(name: &str) -> Option<Self> {
        Some(match name.split_once('/').unwrap_or((name, "")) {
            (name, what) if name.starts_with("large_") => return Self::of_large_pool(name, what),
            (name, what) if name.starts_with("lapse_") => return Self::of_lapse(name, what),
            (name, _) if name.starts_with("held_") => return Self::of_held(name),
            (name, _) if name.starts_with("inflight_") => return Self::of_inflight(name),
            ("check", "clock") => Self::AtMost(1.15),
            ("renew", "clock") => Self::AtMost(1.35),
            ("grant_release_resource", "floor") => Self::AtMost(1.35),
            ("grant_release_key16", "floor") => Self::AtMost(2.5),
            ("refuse_key16", "dashmap") => Self::Below(1.0),
            ("grow_p999", "clock") => Self::AtMost(800.0),
            ("grow_max", "dashmap") => Self::AtMost(0.5),
            ("bytes_per_resource", _) => Self::AtMost(64.0),
            ("sweep_per_expiration", "clock") => Self::AtMost(40.0),
            ("sweep_steady", _) => Self::AtMost(0.005),
            ("grant_while_sweeping", "grant") => Self::AtMost(2.0),
            ("handover", _) => Self::AtMost(1.3),
            // Writers and permits pay a context switch per request there, and a `KeyedLock` does not.
            (name, "lock") if name.starts_with("convoy_") => Self::AtMost(35.0),
            ("waiters_1000", _) => Self::AtMost(1.3),
            ("claim_finish", "channel") => Self::AtMost(10.0),
            // The limit grows like the logarithm of the backlog.
            ("claim_finish_backlog1m", _) => Self::AtMost(6.0),
            (name, "plain") if name.starts_with("permits_") => Self::AtMost(2.0),
            (name, "lockable") if name.starts_with("values_") => Self::AtMost(0.8),
            ("values_guard_t1", "lockmap") => Self::AtMost(2.0),
            ("values_guard_t2", "lockmap") => Self::AtMost(1.5),
            (name, "lockmap") if name.starts_with("values_") => Self::AtMost(2.5),
            (name, _) if name.starts_with("requests_") => return Self::of_request(name),
            (_, "async_singleflight") => Self::AtMost(1.0),
            (name, "spawn_blocking") if name == "pool_1" || name.ends_with("_cpu") => {
                Self::AtMost(1.25)
            }
            (name, "spawn_blocking") => Self::AtMost(if name.contains("_0us") { 0.9 } else { 1.1 }),
            (_, "kameo") => Self::AtMost(0.5),
            ("allocs_per_op", _) => Self::AtMost(0.0),
            ("grant_release_key64k" | "grant_release_key64k_t2", _) => Self::AtMost(1.05),
            (keys, "best") if keys.starts_with("grant_release_key") => Self::AtMost(0.8),
            (keys, _) if keys.starts_with("grant_release_key") => Self::Below(1.0),
            ("keyed_million", _) => Self::AtMost(1.05),
            ("keyed_heap_after_one_offs", _) => Self::AtMost(32.0),
            ("keyed_heap_per_one_off_day", _) => Self::AtMost(3.0),
            ("keyed_heap_per_held_lease", _) => Self::AtMost(160.0),
            ("keyed_allocs_u64", _) => Self::AtMost(0.0),
            ("keyed_allocs_str", _) => Self::AtMost(1.0),
            ("keyed_traces_t1_own", _) => Self::AtMost(1.0),
            ("keyed_traces_t2_own", _) => Self::AtMost(0.6),
            ("keyed_traces_long_held_own", _) => Self::AtMost(1.5),
            ("keyed_traces_long_held_lock", _) => Self::AtMost(1.25),
            ("keyed_cold_own", _) => Self::AtMost(2.0),
            (cell, _) if cell.starts_with("keyed_hot") || cell.starts_with("keyed_once") => {
                Self::AtMost(if cell.ends_with("_each") { 2.5 } else { 1.1 })
            }
            (cell, _) => return Self::of_waiting(cell),
        })
    }

    fn of_large_pool(cell: &str, what: &str) -> Option<Self> {
        Some(Self::AtMost(match what {
            "peak" => 64.0,
            "two" if cell.contains("_table_") || cell.contains("_session_") => 1.2,
            "two" => 1.3,
            "lockmap" if cell.ends_with("_t2") => 0.6,
            "maps" => 0.95,
            _ => return None,
        }))
    }

    fn of_lapse(cell: &str, what: &str) -> Option<Self> {
        let is_flood = cell.contains("_flood_");
        let is_table = cell.ends_with("_listener");
        Some(Self::AtMost(match what {
            "late" => 100.0,
            "peak" if is_flood && is_table => 2.0,
            "peak" if is_flood => 1.5,
            "cpu" if is_flood && !is_table => 1.8,
            "cpu" if !is_table => 1.25,
            _ => return None,
        }))
    }

    fn of_held(cell: &str) -> Option<Self> {
        Some(Self::AtMost(match cell.split('_').collect::<Vec<_>>()[..] {
            [_, "u64", "3000" | "10000" | "30000" | "100000", _] => 1.6,
            [_, "string", ..] => 1.1,
            _ => return None,
        }))
    }

    fn of_inflight(cell: &str) -> Option<Self> {
        Some(Self::AtMost(match cell.split('_').collect::<Vec<_>>()[..] {
            [_, _, "256"] => return None,
            [_, "run", _] => 1.1,
            _ => 0.9,
        }))
    }

    fn of_request(cell: &str) -> Option<Self> {
        Some(Self::AtMost(match cell.strip_prefix("requests_")? {
            "read_t1" | "write_t1" | "read_4_keys_t1" | "read_4_keys_t2" => 1.25,
            "read_t2" | "write_t2" => 1.0,
            "permit_t1" | "permit_t2" | "new_holder_t1" => 1.5,
            "pair_t1" => 1.1,
            "pair_t2" | "new_holder_t2" => 0.7,
            _ => return None,
        }))
    }

    fn of_waiting(cell: &str) -> Option<Self> {
        Some(Self::AtMost(match cell {
            "guarded_run_t1" | "guarded_renew_for_t1" | "guarded_renew_for_t2" => 0.7,
            "guarded_run_t2" => 0.5,
            "guarded_renew_until_t1" | "guarded_renew_until_t2" => 1.0,
            "guarded_ends_t1" | "guarded_ends_t2" | "contended_tasks_mean" => 1.0,
            "contended_threads_mean" => 1.05,
            "contended_threads_worst" => 1.5,
            "contended_tasks_worst" => 2.0,
            _ => return None,
        }))
    }

    /// Returns the level, and whether the value reaches it.
    fn judge(self, value: f64) -> String {
        let (sign, level, held) = match self {
            Self::AtMost(level) => ("<=", level, value <= level),
            Self::Below(level) => ("<", level, value < level),
        };
        let verdict = if held { "ok" } else { "MISSED" };
        format!("{sign} {level} {verdict}")
    }
}
