//! What the name of a cell says about its setup: its threads, and whether it averages several workloads.

/// The threads of a cell, by a part of its name. The first match counts.
const THREADS: &[(&str, &str)] = &[
    ("pool_", "on eight threads"),
    ("runner_threads_", "on four threads"),
    ("transfers_threads_", "on eight threads"),
    ("contended_threads_", "on 2 or 16 threads"),
    ("contended_", "on two threads"),
    ("transfers_tasks_", "on two threads"),
    ("handover/", "on two threads"),
    ("tail_", "on two threads"),
    ("_t64/", "on 64 threads"),
    ("_t2/", "on two threads"),
    ("_t2_", "on two threads"),
];

/// The prefixes of the cells that average several workloads.
const MEANS: [&str; 6] = [
    "contended_locked_map",
    "contended_permits",
    "contended_rw_lock",
    "contended_tasks_mean",
    "contended_threads_mean",
    "keyed_traces_",
];

/// Returns the threads that do a cell's work, as in "on two threads". A name that says nothing else means one.
pub(super) fn threads(cell: &str) -> &'static str {
    let found = THREADS.iter().find(|(part, _)| cell.contains(part));
    found.map_or("on one thread", |(_, threads)| threads)
}

/// Returns whether a cell averages several workloads. A page then shows only its ratio, as no workload has its times.
pub(super) fn is_mean(cell: &str) -> bool {
    MEANS.iter().any(|prefix| cell.starts_with(prefix))
}
