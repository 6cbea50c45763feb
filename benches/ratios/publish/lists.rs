//! The README's results: the words of each, and the cells and fields of its values.

use super::Value::{Cell, Losses, Ratio, Worst};
use super::results::Field::{Max, Ours};
use super::{Item, List};

pub(super) const README: &[List] = &[RESULTS];

const RESULTS: List = List {
    name: "results",
    items: &[
        Item {
            text: "**Faster in parallel:** a free key takes {} the time of the fastest keyed lock on two threads, and {} (about {}) on one.",
            values: &[
                Ratio("keyed_traces_t2_shared/best"),
                Ratio("keyed_traces_t1_shared/best"),
                Cell("keyed_traces_t1_shared/best", Ours),
            ],
        },
        Item {
            text: "**Faster async requests:** at most {} the time of keyed locks with timeouts, but up to {} on contended keys.",
            values: &[
                Worst(&[
                    "guarded_run_t1/best",
                    "guarded_run_t2/best",
                    "guarded_renew_for_t1/best",
                    "guarded_renew_for_t2/best",
                    "guarded_plain_t1/best",
                    "guarded_plain_t2/best",
                ]),
                Worst(&["contended_tasks_worst/best", "contended_tasks_worst_lock/best"]),
            ],
        },
        Item {
            text: "**Shorter stalls on busy CPUs:** the slowest request for a new key took {} with `Leases`, and {} with `dashmap`.",
            values: &[Cell("tail_equal_leases", Max), Cell("tail_equal_dashmap", Max)],
        },
        Item {
            text: "**The largest losses:** {}. See [all results](docs/performance.md).",
            values: &[Losses],
        },
    ],
};
