//! The README's results: the words of each, and the cells and fields of its values.

use super::Value::{Cell, Losses, Ratio, Worst};
use super::results::Field::{Max, Ours};
use super::{Item, List};

pub(super) const README: &[List] = &[RESULTS];

const RESULTS: List = List {
    name: "results",
    items: &[
        Item {
            text: "**Faster on two threads:** a free key takes {} the fastest keyed lock's time ({} on one thread). An integer key takes {}.",
            values: &[
                Ratio("keyed_traces_t2_shared/best"),
                Ratio("keyed_traces_t1_shared/best"),
                Cell("calls_leases_new/clock", Ours),
            ],
        },
        Item {
            text: "**Faster async requests:** at most {} the time of keyed locks with timeouts. Tasks that queue take up to {} a peer's time.",
            values: &[
                Worst(&[
                    "guarded_run_t1/best",
                    "guarded_run_t2/best",
                    "guarded_plain_t1/best",
                    "guarded_plain_t2/best",
                ]),
                Worst(&[
                    "contended_tasks_worst/best",
                    "contended_tasks_worst_lock/best",
                    "contended_permits/tokio",
                    "contended_rw_lock/tokio",
                    "contended_locked_map/tokio",
                ]),
            ],
        },
        Item {
            text: "**Shorter stalls on busy CPUs:** on new keys, `Leases` took at most {}, and `dashmap` {}.",
            values: &[Cell("tail_equal_leases", Max), Cell("tail_equal_dashmap", Max)],
        },
        Item {
            text: "**Largest losses:** {}. See [all results](docs/performance.md).",
            values: &[Losses],
        },
    ],
};
