//! The published tables: the label of each result, and the cell and the field that it comes from.

use super::results::Field;
use super::{Column, Table};

pub(super) const README: &[Table] = &[CALLS, HEARTBEATS, HEADLINES];
pub(super) const PERFORMANCE: &[Table] = &[
    CALLS,
    RENEWALS,
    MILLION,
    HELD,
    TAIL,
    FREE,
    GUARDED,
    INFLIGHT,
    CONTENDED,
    REQUESTS,
    SESSIONS,
    EXPIRY,
    TABLE,
    POOL,
    OTHERS,
    LEASE_MEMORY,
    FOOTPRINT,
];

const fn column(heading: &'static str, fills: &'static [&'static str], field: Field) -> Column {
    Column { heading, fills, field }
}

const TIMES: &[Column] = &[
    column("Ours", &[], Field::Ours),
    column("Theirs", &[], Field::Baseline),
    column("Ratio", &[], Field::Ratio),
];
const THREADS: &[Column] =
    &[column("One thread", &["_t1"], Field::Ratio), column("Two threads", &["_t2"], Field::Ratio)];

const HEARTBEATS: Table = Table {
    name: "heartbeats",
    heading: "CPU time | Baseline",
    columns: TIMES,
    rows: &[
        (
            "A heartbeat that moves its deadline, 100,000 held | locked maps with heaps of deadlines",
            "beats_100000/heaps",
        ),
        (
            "A message to one of 30,000 actors | a tokio timeout and a `DashMap`",
            "busy_30000/timeouts",
        ),
    ],
};

const HEADLINES: Table = Table {
    name: "headlines",
    heading: "Request | Baseline",
    columns: THREADS,
    rows: &[
        (
            "`Leases`: a free key | the fastest of five keyed locks without a TTL",
            "keyed_traces*_shared/best",
        ),
        ("`KeyedLock`: a free key | the same", "keyed_traces*_lock/best"),
        (
            "`Leases`: contended keys, our worst async workload | the fastest keyed lock",
            "contended_tasks_worst/best",
        ),
        (
            "`LeaseTable`: a million recurring keys, preallocated | the fastest of four concurrent maps",
            "grant_release_key1m*/best",
        ),
        ("`LeaseTable`: one-off keys | 128 locked maps", "one_off_u64*/maps"),
        ("`LockedMap`: update a value | `lockmap`", "values_guard*/lockmap"),
        (
            "`Sessions`: renew one of 100,000 | locked maps with heaps of deadlines",
            "sessions_int_100k_renew*/heaps",
        ),
        ("The same | `moka`", "sessions_int_100k_renew*/moka"),
        (
            "`Sessions::upsert`: renew and change, without a token | locked maps with heaps of deadlines",
            "sessions_int_100k_upsert*/heaps",
        ),
        ("The same | `moka`", "sessions_int_100k_upsert*/moka"),
        ("`Pool`: empty closures from 64 tasks | rayon", "pool_tasks64_0us/rayon"),
    ],
};

const CALLS: Table = Table {
    name: "calls",
    heading: "One thread, integer keys",
    columns: &[
        column("`Leases`", &["leases"], Field::Ours),
        column("`LeaseTable`", &["table"], Field::Ours),
    ],
    rows: &[
        ("Grant and release a recurring key", "calls_*_recurring/clock"),
        ("Grant and release a new key", "calls_*_new/clock"),
        ("`check`", "calls_*_check/clock"),
        (
            "An early `renew`: `Leases` only checks, the table moves its deadline",
            "calls_*_renew/clock",
        ),
    ],
};

const RENEWALS: Table = Table {
    name: "renewals",
    heading: "CPU time",
    columns: TIMES,
    rows: &[
        ("A heartbeat, 3,000 held", "beats_3000/heaps"),
        ("A heartbeat, 100,000 held", "beats_100000/heaps"),
        ("A message to one of 1,000 actors", "busy_1000/timeouts"),
        ("A message to one of 30,000 actors", "busy_30000/timeouts"),
    ],
};

const MILLION: Table = Table {
    name: "million",
    heading: "A million idle leases, TTL 1 s",
    columns: &[
        column("Wait", &[], Field::Seconds),
        column("CPU time", &[], Field::CpuPercent),
        column("Healthy leases lost", &[], Field::Lost),
    ],
    rows: &[
        ("Actors in `renew_until`", "million_actors"),
        ("Leases under `renew_for`", "million_renew_for"),
        ("Permits under `renew_for`", "million_permits"),
    ],
};

const HELD: Table = Table {
    name: "held",
    heading: "Held keys",
    columns: &[
        column("`Leases`", &["", "1"], Field::Ours),
        column("`LeaseTable`", &["_table", "1"], Field::Ours),
        column("Baseline", &["", "1"], Field::Baseline),
        column("`Leases`, ratio", &["", "1"], Field::Ratio),
        column("On two threads", &["", "2"], Field::Ratio),
    ],
    rows: &[
        ("10", "held*_u64_10_t*/best"),
        ("1,000", "held*_u64_1000_t*/best"),
        ("10,000", "held*_u64_10000_t*/best"),
        ("100,000", "held*_u64_100000_t*/best"),
        ("1,000,000", "held*_u64_1000000_t*/best"),
    ],
};

const TAIL: Table = Table {
    name: "tail",
    heading: "Lock",
    columns: &[
        column("p50", &["equal"], Field::P50),
        column("p99.9", &["equal"], Field::P999),
        column("Maximum", &["equal"], Field::Max),
        column("Maximum, neighbour at nice 19", &["nice"], Field::Max),
    ],
    rows: &[
        ("`Leases`", "tail_*_leases"),
        ("`KeyedLock`", "tail_*_lock"),
        ("`LeaseTable`", "tail_*_table"),
        ("`dashmap`", "tail_*_dashmap"),
        ("`lockmap`", "tail_*_lockmap"),
        ("none", "tail_*_none"),
    ],
};

const FREE: Table = Table {
    name: "free",
    heading: "A free key",
    columns: &[
        column("One thread", &["traces_t1"], Field::Ratio),
        column("Two threads", &["traces_t2"], Field::Ratio),
        column("Beside 10,000 held", &["traces_long_held"], Field::Ratio),
        column("Cold caches", &["cold"], Field::Ratio),
    ],
    rows: &[
        ("`Leases`, one holder", "keyed_*_shared/best"),
        ("A holder per thread", "keyed_*_own/best"),
        ("A holder per request", "keyed_*_each/best"),
        ("`KeyedLock`", "keyed_*_lock/best"),
        ("With `warn_after`", "keyed_*_lock_reports/best"),
    ],
};

const GUARDED: Table = Table {
    name: "guarded",
    heading: "Guard against a hang",
    columns: THREADS,
    rows: &[
        ("`Lease::run`", "guarded_run*/best"),
        ("`renew_for`", "guarded_renew_for*/best"),
        ("The TTL alone", "guarded_plain*/best"),
        ("The TTL, and an unread `Ends`", "guarded_ends*/best"),
    ],
};

const INFLIGHT: Table = Table {
    name: "inflight",
    heading: "Tasks",
    columns: &[
        column("`KeyedLock`", &["lock"], Field::Ratio),
        column("`KeyedRwLock::write`", &["write"], Field::Ratio),
        column("`Leases`", &["lease"], Field::Ratio),
        column("`Lease::run`", &["run"], Field::Ratio),
    ],
    rows: &[("30,000", "inflight_*_30000/best")],
};

const CONTENDED: Table = Table {
    name: "contended",
    heading: "Workloads",
    columns: &[
        column("`Leases`", &[""], Field::Ratio),
        column("`KeyedLock`", &["_lock"], Field::Ratio),
    ],
    rows: &[
        ("Tasks, geometric mean", "contended_tasks_mean*/best"),
        ("Tasks, the worst", "contended_tasks_worst*/best"),
        ("Threads, geometric mean", "contended_threads_mean*/best"),
        ("Threads, the worst", "contended_threads_worst*/best"),
    ],
};

const REQUESTS: Table = Table {
    name: "requests",
    heading: "Request | Baseline",
    columns: THREADS,
    rows: &[
        ("`KeyedRwLock::read` | a `DashMap` of `RwLock`s", "requests_read*/dashmap"),
        ("`KeyedRwLock::write` | the same", "requests_write*/dashmap"),
        ("`read`, four shared keys | the same", "requests_read_4_keys*/dashmap"),
        ("`write`, four shared keys | the same", "requests_write_4_keys*/dashmap"),
        ("`lock_all` of two keys | `lockmap`", "requests_pair*/lockmap"),
        ("A permit | a `DashMap` of semaphores", "requests_permit*/dashmap"),
        ("`LockedMap`: update | `lockmap`", "values_guard*/lockmap"),
        ("`LockedMap`: insert or remove | `lockmap`", "values_guard_churn*/lockmap"),
        ("`LeasedMap`: acquire and update | `lockmap`", "values_update*/lockmap"),
        ("The same | `lockable`", "values_update*/lockable"),
        ("An uncontended flight | `async_singleflight`", "values_flight*/async_singleflight"),
        (
            "A call to one of 10,000 actors, run on the caller's task | a message to a `kameo` actor",
            "values_actor_call*/kameo",
        ),
    ],
};

const SESSIONS: Table = Table {
    name: "sessions",
    heading: "Sessions, threads, baseline",
    columns: &[
        column("`renew`", &["renew"], Field::Ratio),
        column("`with` and a renewal", &["touch"], Field::Ratio),
        column("`upsert`", &["upsert"], Field::Ratio),
        column("`read`", &["read"], Field::Ratio),
        column("Remove and insert", &["replace"], Field::Ratio),
    ],
    rows: &[
        ("1,000 integers, 1, heaps", "sessions_int_1k_*_t1/heaps"),
        ("100,000 integers, 1, heaps", "sessions_int_100k_*_t1/heaps"),
        ("100,000 integers, 2, heaps", "sessions_int_100k_*_t2/heaps"),
        ("100,000 strings, 1, heaps", "sessions_str_100k_*_t1/heaps"),
        ("1,000 integers, 1, `moka`", "sessions_int_1k_*_t1/moka"),
        ("100,000 integers, 1, `moka`", "sessions_int_100k_*_t1/moka"),
        ("100,000 integers, 2, `moka`", "sessions_int_100k_*_t2/moka"),
        ("100,000 strings, 1, `moka`", "sessions_str_100k_*_t1/moka"),
    ],
};

const EXPIRY: Table = Table {
    name: "expiry",
    heading: "Load | Store",
    columns: &[
        column("CPU time", &["cpu"], Field::Ratio),
        column("Peak memory", &["peak"], Field::Ratio),
        column("Last expiry late by", &["late"], Field::OurMillis),
        column("The baseline's", &["late"], Field::BaselineMillis),
    ],
    rows: &[
        ("Steady | `Sessions`", "lapse_steady_dropped/*"),
        ("Steady | with a receiver", "lapse_steady_received/*"),
        ("Steady | `LeaseTable`", "lapse_steady_listener/*"),
        ("Flood | `Sessions`", "lapse_flood_t64_dropped/*"),
        ("Flood | with a receiver", "lapse_flood_t64_received/*"),
        ("Flood | `LeaseTable`", "lapse_flood_t64_listener/*"),
    ],
};

const TABLE: Table = Table {
    name: "table",
    heading: "Keys",
    columns: THREADS,
    rows: &[
        ("16 recurring", "grant_release_key16*/best"),
        ("65,536 recurring", "grant_release_key64k*/best"),
        ("1,000,000 recurring", "grant_release_key1m*/best"),
        ("One-off", "one_off_u64*/maps"),
    ],
};

const POOL: Table = Table {
    name: "pool",
    heading: "Tasks, work",
    columns: &[
        column("`spawn_blocking`", &["/spawn_blocking"], Field::Ratio),
        column("Its CPU time", &["_cpu/spawn_blocking"], Field::Ratio),
        column("Keyed", &["_keyed/spawn_blocking"], Field::Ratio),
        column("rayon", &["/rayon"], Field::Ratio),
        column("`blocking`", &["/blocking"], Field::Ratio),
    ],
    rows: &[
        ("1, none", "pool_tasks1_0us*"),
        ("64, none", "pool_tasks64_0us*"),
        ("1,024, none", "pool_tasks1024_0us*"),
        ("64, 10 µs", "pool_tasks64_10us*"),
    ],
};

const OTHERS: Table = Table {
    name: "others",
    heading: "Operation | Baseline",
    columns: TIMES,
    rows: &[
        (
            "Push, claim and finish a job | a `crossbeam-channel` send and receive",
            "claim_finish/channel",
        ),
        (
            "One of four permits | a prefilled `DashMap` of tokio semaphores",
            "permits_0_of_4/semaphore",
        ),
        ("The last of 1,000 permits | the same", "permits_999_of_1000/semaphore"),
        ("A shared lease | `key-mutex`", "permits_shared/key_mutex"),
        (
            "A hand-over to a queued thread | a fair unlock of `parking_lot`",
            "handover/parking_lot_fair",
        ),
        ("A writer in a convoy of 128 threads, CPU time | a `KeyedLock`", "convoy_write_t128/lock"),
        ("A permit in that convoy | the same", "convoy_permit_t128/lock"),
        (
            "A table's grant, two renewals and expiry, in simulated time | a locked `DelayQueue`",
            "timers_whole/delayqueue",
        ),
        ("The slowest grant while a table grows to a million keys | `dashmap`", "grow_max/dashmap"),
        ("A new key after a burst of 200,000 leases | a fresh `Leases`", "after_200000/fresh"),
        (
            "The most affected request after use by 512 threads | after use by two",
            "large_pool_worst_512/two",
        ),
    ],
};

const LEASE_MEMORY: Table = Table {
    name: "lease_memory",
    heading: "Held leases",
    columns: &[
        column("Bytes each", &["held"], Field::Amount),
        column("After a million replacements", &["replaced"], Field::Amount),
    ],
    rows: &[
        ("3,000", "keyed_heap_per_*_lease_3000"),
        ("30,000", "keyed_heap_per_*_lease_30000"),
        ("200,000", "keyed_heap_per_*_lease_200000"),
        ("1,000,000", "keyed_heap_per_*_lease"),
    ],
};

const FOOTPRINT: Table = Table {
    name: "footprint",
    heading: "Quantity",
    columns: &[column("Result", &[], Field::Amount)],
    rows: &[
        ("Growth of a `Leases` over millions of one-off keys, KiB", "keyed_heap_after_one_offs"),
        (
            "Background wake-ups per request, in light traffic after a burst",
            "wake_ups_200000/grown",
        ),
        ("Peak of a process with a million idle actors, MiB", "million_actors/peak"),
        ("A new `LeasedMap`, KiB", "map_heap_new"),
        ("One that is empty again after 10,000 entries, KiB", "map_heap_emptied"),
        ("A table of a million keys, bytes per key", "bytes_per_resource"),
        ("Allocations per call on a table's known key", "allocs_per_op"),
        (
            "Peak of a process with 512 threads on a table's one-off keys, MiB",
            "large_busy_table_new_keys_512/peak",
        ),
        ("The same on `Sessions`, MiB", "large_busy_session_new_keys_512/peak"),
    ],
};
