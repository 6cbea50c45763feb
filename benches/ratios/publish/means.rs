//! The README's means: the table's time over that of one peer, across the operations of the README's table.

use bench_support::recurring::Operation;

use super::results::{Field, Results, UNMEASURED};
use crate::measure::geometric_mean;

const OPERATIONS: [Operation; 5] = [
    Operation::GrantRelease,
    Operation::Renew,
    Operation::RenewByKey,
    Operation::Reject,
    Operation::Takeover,
];
const KEY_SETS: [&str; 2] = ["key1k", "key1k_string"];

/// Returns the cells of a mean. `ending` names the threads and the peer, as in `_t2/dashmap`.
pub(super) fn cells(ending: &str) -> Vec<String> {
    let cells_of = |it: Operation| KEY_SETS.map(|keys| format!("{}_{keys}{ending}", it.name()));
    OPERATIONS.into_iter().flat_map(cells_of).collect()
}

/// Returns the geometric mean of the ratios of [these cells](cells), as a multiple. It needs all of them.
pub(super) fn ratio(results: &Results, ending: &str) -> String {
    let ratios = cells(ending).into_iter().map(|cell| results.get(&cell, Field::Ratio));
    match ratios.collect::<Option<Vec<f64>>>() {
        Some(ratios) => format!("{:.2}×", geometric_mean(ratios.into_iter())),
        None => UNMEASURED.into(),
    }
}
