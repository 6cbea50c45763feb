//! The README's results: the words of each, and the cells and fields of its values.

use super::Value::{Cell, Losses, Ratio, Worst};
use super::results::Field::{Ours, Requests, Stalls};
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
            text: "**Faster than keyed locks on two threads:** a free key takes {} their time ({} on one thread). Async requests with timeouts take {}.",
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
            text: "**Fewer stalls on busy CPUs:** {} of {} requests for new keys took over 1 ms. `dashmap`, in this worst case, had {}.",
            values: &[
                Cell("tail_equal_leases", Stalls),
                Cell("tail_equal_leases", Requests),
                Cell("tail_equal_dashmap", Stalls),
            ],
        },
        Item {
            text: "**Largest losses**, in multiples of a peer's time: {}. See [all results](docs/performance.md).",
            values: &[Losses],
        },
    ],
};
