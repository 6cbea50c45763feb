//! The README's results: the words of each, and the cells and fields of its values.

use super::results::Field::{Baseline, CpuPercent, Lost, Ours, Ratio, Requests, Stalls};
use super::{Item, List};

pub(super) const README: &[List] = &[RESULTS, LOSSES];

const RESULTS: List = List {
    name: "results",
    items: &[
        Item {
            text: "Granting and releasing a free key takes {}, and checking a lease {}.",
            values: &[("calls_leases_new/clock", Ours), ("calls_leases_check/clock", Ours)],
        },
        Item {
            text: "On oversubscribed CPUs, {} of {} requests took over a millisecond, against {} of {} with `dashmap`.",
            values: &[
                ("tail_equal_leases", Stalls),
                ("tail_equal_leases", Requests),
                ("tail_equal_dashmap", Stalls),
                ("tail_equal_dashmap", Requests),
            ],
        },
        Item {
            text: "A million idle actors with a TTL of 1 s take {}, and {} of them lose their lease.",
            values: &[("million_actors", CpuPercent), ("million_actors", Lost)],
        },
        Item {
            text: "With two threads on a trace of keys, a lease takes {}, against {} for the best of five keyed locks. With one: {} against {}.",
            values: &[
                ("keyed_traces_t2_shared/best", Ours),
                ("keyed_traces_t2_shared/best", Baseline),
                ("keyed_traces_t1_shared/best", Ours),
                ("keyed_traces_t1_shared/best", Baseline),
            ],
        },
        Item {
            text: "Renewing one of 100,000 sessions takes {}, against {} for a read that renews an entry in `moka`.",
            values: &[
                ("sessions_int_100k_renew_t1/moka", Ours),
                ("sessions_int_100k_renew_t1/moka", Baseline),
            ],
        },
    ],
};

const LOSSES: List = List {
    name: "losses",
    items: &[
        Item {
            text: "A heartbeat takes {} against {} in locked maps with heaps of deadlines, a grant that expires {} against {}, and a session's `upsert` {} against {}.",
            values: &[
                ("beats_3000/heaps", Ours),
                ("beats_3000/heaps", Baseline),
                ("expiry_3000/heaps", Ours),
                ("expiry_3000/heaps", Baseline),
                ("sessions_int_100k_upsert_t1/heaps", Ours),
                ("sessions_int_100k_upsert_t1/heaps", Baseline),
            ],
        },
        Item {
            text: "A message to one of 30,000 actors takes {}, against {} with a tokio timeout and a `DashMap`.",
            values: &[("busy_30000/timeouts", Ours), ("busy_30000/timeouts", Baseline)],
        },
        Item {
            text: "On contended keys, our worst async workload takes {} times as long as with the fastest keyed lock.",
            values: &[("contended_tasks_worst/best", Ratio)],
        },
        Item {
            text: "A permit takes {} against {} with a semaphore, a `LeasedMap` {} against {} with `lockmap`, and a job {} against {} with a channel. Those have no TTL.",
            values: &[
                ("permits_0_of_4/semaphore", Ours),
                ("permits_0_of_4/semaphore", Baseline),
                ("values_update_t1/lockmap", Ours),
                ("values_update_t1/lockmap", Baseline),
                ("claim_finish/channel", Ours),
                ("claim_finish/channel", Baseline),
            ],
        },
    ],
};
