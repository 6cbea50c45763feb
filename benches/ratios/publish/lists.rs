//! The README's results: the words of each, and the cells and fields of its values.

use super::Value::{Cell, Losses, Ratio, Worst};
use super::results::Field::{Ours, Stalls};
use super::{Item, List};

pub(super) const README: &[List] = &[RESULTS];

const RESULTS: List = List {
    name: "results",
    items: &[
        Item {
            text: "Granting and releasing a free key takes **{}**.",
            values: &[Cell("calls_leases_new/clock", Ours)],
        },
        Item {
            text: "**Faster than keyed locks** while few keys are contended: {} their time on two threads ({} on one), and {} for async requests with timeouts.",
            values: &[
                Ratio("keyed_traces_t2_shared/best"),
                Ratio("keyed_traces_t1_shared/best"),
                Worst(&[
                    "guarded_run_t1/best",
                    "guarded_run_t2/best",
                    "guarded_plain_t1/best",
                    "guarded_plain_t2/best",
                ]),
            ],
        },
        Item {
            text: "**Fewer stalls on busy CPUs:** {} of our requests for new keys took over 1 ms, against {} of `dashmap`'s.",
            values: &[Cell("tail_equal_leases", Stalls), Cell("tail_equal_dashmap", Stalls)],
        },
        Item {
            text: "**Largest losses**, in multiples of a peer's time: {}. See [all results](docs/performance.md).",
            values: &[Losses],
        },
    ],
};
