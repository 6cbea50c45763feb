//! Every future survives `select!`: it may be dropped, recreated or left unpolled at any await.
//!
//! Each kind of request has one of the [`rows`], which sets up a [`Scene`](scene::Scene). [`schedules`] and [`loops`] run
//! all of them, on one thread and a manual clock. The thread pool has no row, as it needs threads: see `tests/pool`.

mod loops;
mod rows;
mod scene;
mod schedules;

use std::panic::{AssertUnwindSafe, catch_unwind};

use rows::{ROWS, Row};
use scene::Backend;

/// Runs the cases of each row on each of its backends, and reports the first failure of each pair.
fn check_rows<C: std::fmt::Debug>(cases: &[C], run: fn(&Row, Backend, &C)) {
    let mut failures = Vec::new();
    for row in ROWS {
        for &backend in row.backends {
            let fails =
                |case: &&C| catch_unwind(AssertUnwindSafe(|| run(row, backend, case))).is_err();
            if let Some(case) = cases.iter().find(fails) {
                failures.push(format!("{} on {backend:?}: {case:?}", row.name));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}\n", failures.join("\n"));
}
