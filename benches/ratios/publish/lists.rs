//! The README's results: the words of each, and the cells and fields of its values.

use super::results::Field::{Baseline, CpuPercent, Ours, Ratio, Requests, Stalls};
use super::{Item, List};

pub(super) const README: &[List] = &[RESULTS];

const RESULTS: List = List {
    name: "results",
    items: &[
        Item {
            text: "Granting and releasing a free key takes {}, and checking a lease {}.",
            values: &[("calls_leases_new/clock", Ours), ("calls_leases_check/clock", Ours)],
        },
        Item {
            text: "With new keys on oversubscribed CPUs, the worst case for `dashmap`, {} of its {} requests took over a millisecond, and {} of our {}.",
            values: &[
                ("tail_equal_dashmap", Stalls),
                ("tail_equal_dashmap", Requests),
                ("tail_equal_leases", Stalls),
                ("tail_equal_leases", Requests),
            ],
        },
        Item {
            text: "A million idle actors take {}, while nobody waits for their keys.",
            values: &[("million_actors", CpuPercent)],
        },
        Item {
            text: "**The main losses:** a heartbeat takes {}, against {} in locked maps of deadlines, and a job {}, against {} in a channel. \
                In our worst contended workloads, threads take {} times as long as with the fastest keyed lock, and tasks {}. \
                See the [full results](docs/performance.md).",
            values: &[
                ("beats_3000/heaps", Ours),
                ("beats_3000/heaps", Baseline),
                ("claim_finish/channel", Ours),
                ("claim_finish/channel", Baseline),
                ("contended_threads_worst/best", Ratio),
                ("contended_tasks_worst/best", Ratio),
            ],
        },
    ],
};
