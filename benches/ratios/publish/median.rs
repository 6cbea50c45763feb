//! Combines the runs of a cell into the result that the pages show.
//!
//! The state of a shared host can last for minutes, and decide a ratio. So the main cells are measured repeatedly.

/// Returns the fields of a cell, from those of each of its runs. Fields are pairs of a name and a value.
///
/// A comparison shows the run with the median ratio. Other cells show the median of each value, but the sums of the
/// requests and stalls, as a median could hide a stall. For the same reason, a maximum is the largest of all runs.
pub(super) fn of_runs(cell: &str, runs: &[&str]) -> String {
    if let [only] = runs {
        return (*only).to_owned();
    }
    if !pairs(runs[0]).any(|(name, _)| name == "ratio") {
        let combined = |name| match name {
            "over_1ms" | "requests" => runs.iter().map(|run| value(run, name)).sum(),
            "max_ns" => largest(runs, name),
            _ => median(runs, name),
        };
        let fields = pairs(runs[0]).map(|(name, _)| format!("{name} {}", combined(name)));
        return Vec::from_iter(fields).join(" ");
    }
    if compares_maxima(cell) {
        let [ours, baseline] = ["ours_ns", "ref_ns"].map(|name| largest(runs, name));
        return format!("ours_ns {ours} ref_ns {baseline} ratio {:.3}", ours / baseline);
    }
    if shares_baseline(cell) {
        // Each cell can have its median in another run, in which the whole machine was faster or slower.
        let ratio = median(runs, "ratio");
        let baseline = median(runs, "ref_ns");
        return format!("ours_ns {:.2} ref_ns {baseline} ratio {ratio}", ratio * baseline);
    }
    median_run(runs, "ratio").to_owned()
}

/// Returns whether the pages compare a cell's time with those of other cells that have the same baseline.
fn shares_baseline(cell: &str) -> bool {
    cell.starts_with("calls_") || cell.starts_with("held_")
}

/// Returns whether both times of a comparison are maxima.
fn compares_maxima(cell: &str) -> bool {
    cell.contains("_max/")
}

fn largest(runs: &[&str], name: &str) -> f64 {
    runs.iter().map(|run| value(run, name)).fold(0.0, f64::max)
}

fn median(runs: &[&str], name: &str) -> f64 {
    value(median_run(runs, name), name)
}

/// Returns the run with the median value of a field. Of two in the middle, it takes the larger: for a ratio, our worse.
fn median_run<'a>(runs: &[&'a str], name: &str) -> &'a str {
    let mut runs = runs.to_vec();
    runs.sort_by(|a, b| value(a, name).total_cmp(&value(b, name)));
    runs[runs.len() / 2]
}

fn value(fields: &str, name: &str) -> f64 {
    let value = pairs(fields).find(|&(other, _)| other == name).map(|(_, value)| value.parse());
    value.and_then(Result::ok).unwrap_or_else(|| panic!("`{fields}` has no number for `{name}`"))
}

fn pairs(fields: &str) -> impl Iterator<Item = (&str, &str)> {
    let words = fields.split(' ');
    words.clone().step_by(2).zip(words.skip(1).step_by(2))
}
