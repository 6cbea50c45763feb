//! The published tables: the label of each result, and the cell and the field that it comes from.

use super::results::Field;
use super::{Column, Table, bursts, on_demand};

pub(super) const ALL: &[Table] = &[
    TABLE_OPERATIONS,
    OWN_KEYS,
    TABLE,
    PLAIN,
    OBSERVED,
    CALLS,
    PRIMITIVES,
    EVERYDAY,
    RENEWALS,
    MILLION,
    PROBES,
    on_demand::OURS,
    on_demand::PEERS,
    on_demand::SCALING,
    HELD,
    TAIL,
    FREE,
    GUARDED,
    CONTENDED,
    QUEUED,
    GOODPUT,
    TRANSFERS,
    REQUESTS,
    REGISTRY,
    REGISTRY_STALLS,
    SESSIONS,
    LATENESS,
    POOL,
    RUNNER,
    OTHERS,
    TURNOVER,
    LEASE_MEMORY,
    FOOTPRINT,
    bursts::TABLE,
];

const fn column(heading: &'static str, fills: &'static [&'static str], field: Field) -> Column {
    Column { heading, fills, field }
}

const TIMES: &[Column] = &[column("Ours", &[], Field::Ours), column("Ratio", &[], Field::Ratio)];
const THREADS: &[Column] =
    &[column("One thread", &["_t1"], Field::Ratio), column("Two threads", &["_t2"], Field::Ratio)];

const CALLS: Table = Table {
    name: "calls",
    heading: "One thread, `u64` keys",
    columns: &[
        column("`Leases`", &["leases"], Field::Ours),
        column("`LeaseTable`", &["table"], Field::Ours),
    ],
    rows: &[
        ("Grant and release a recurring key", "calls_*_recurring/clock"),
        ("The same, new key", "calls_*_new/clock"),
        ("`check`", "calls_*_check/clock"),
        (
            "`renew` with a TTL left: `Leases` only checks, the table moves its deadline",
            "calls_*_renew/clock",
        ),
    ],
};

const PRIMITIVES: Table = Table {
    name: "primitives",
    heading: "Threads",
    columns: &[column("A CAS", &[], Field::Ours), column("A clock read", &[], Field::Baseline)],
    rows: &[("One", "calls_cas/clock")],
};

const RENEWALS: Table = Table {
    name: "renewals",
    heading: "CPU time, one thread",
    columns: TIMES,
    rows: &[
        ("A heartbeat, 3,000 held", "beats_3000/heaps"),
        ("The same, 100,000", "beats_100000/heaps"),
        ("A grant and its expiry, 3,000 at a time", "expiry_3000/heaps"),
        ("The same, 100,000", "expiry_100000/heaps"),
        ("A message to one of 1,000 actors", "busy_1000/timeouts"),
        ("The same, 30,000", "busy_30000/timeouts"),
    ],
};

const MILLION: Table = Table {
    name: "million",
    heading: "A million idle leases, TTL 1 s, one thread",
    columns: &[
        column("CPU time", &[], Field::CpuPercent),
        column("Healthy leases lost", &[], Field::Lost),
    ],
    rows: &[
        ("Actors in `renew_until`", "million_actors"),
        ("Leases under `renew_for`", "million_renew_for"),
        ("`leasehold-actors`", "on_demand_million"),
    ],
};

const PROBES: Table = Table {
    name: "probes",
    heading: "50,000 probed leases, TTL 1 s",
    columns: &[
        column("CPU time, while idle", &[], Field::CpuPercent),
        column("Lost, while busy", &[], Field::Lost),
        column("All are free, once blocked", &[], Field::BlockedTerms),
    ],
    rows: &[("Jobs", "busy/jobs_50000"), ("Actors, each with a standby", "busy/actors_50000")],
};

const HELD: Table = Table {
    name: "held",
    heading: "Held keys",
    columns: &[
        column("Baseline, one thread", &["", "1"], Field::Baseline),
        column("`Leases`, one thread", &["", "1"], Field::Ratio),
        column("`Leases`, two threads", &["", "2"], Field::Ratio),
        column("`LeaseTable`, one thread", &["_table", "1"], Field::Ratio),
    ],
    rows: &[("1,000", "held*_u64_1000_t*/best"), ("1,000,000", "held*_u64_1000000_t*/best")],
};

const TAIL: Table = Table {
    name: "tail",
    heading: "Lock",
    columns: &[
        column("p50", &["equal"], Field::P50),
        column("p99.9", &["equal"], Field::P999),
        column("Maximum", &["equal"], Field::Max),
        column("Over 1 ms", &["equal"], Field::Stalls),
        column("Of", &["equal"], Field::Requests),
        column("p99.9, nice", &["nice"], Field::P999),
        column("Maximum, nice", &["nice"], Field::Max),
    ],
    rows: &[
        ("`Leases`", "tail_*_leases"),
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
        column("One, beside 10,000 held", &["traces_long_held"], Field::Ratio),
        column("One, cold caches", &["cold"], Field::Ratio),
    ],
    rows: &[
        ("`Leases`, one holder", "keyed_*_shared/best"),
        ("The same on a `CoarseClock`", "keyed_*_coarse/best"),
        ("A holder per request", "keyed_*_each/best"),
        ("`KeyedLock`", "keyed_*_lock/best"),
    ],
};

const GUARDED: Table = Table {
    name: "guarded",
    heading: "Guard against a hang",
    columns: THREADS,
    rows: &[("`Lease::run`", "guarded_run*/best"), ("The TTL alone", "guarded_plain*/best")],
};

const CONTENDED: Table = Table {
    name: "contended",
    heading: "Workloads",
    columns: &[
        column("`Leases`, mean", &["mean"], Field::Ratio),
        column("Worst", &["worst"], Field::Ratio),
        column("`KeyedLock`, mean", &["mean_lock"], Field::Ratio),
        column("Worst", &["worst_lock"], Field::Ratio),
    ],
    rows: &[
        ("Tasks on two threads", "contended_tasks_*/best"),
        ("2 or 16 threads", "contended_threads_*/best"),
    ],
};

const QUEUED: Table = Table {
    name: "queued",
    heading: "Tasks that queue, two threads",
    columns: &[
        column("No timeout", &[""], Field::Ratio),
        column("Both with a timeout", &["_timeout"], Field::Ratio),
    ],
    rows: &[
        ("One of four permits", "contended_permits*/tokio"),
        ("`KeyedRwLock`, one writer in five", "contended_rw_lock*/tokio"),
        ("`LockedMap`", "contended_locked_map*/tokio"),
    ],
};

const GOODPUT: Table = Table {
    name: "goodput",
    heading: "Threads | Lag",
    columns: &[
        column("Measured lag", &["leases"], Field::Lag),
        column("`Mutex`, per second", &["leases"], Field::BaselineRate),
        column("Share of `Leases`", &["leases"], Field::Share),
        column("Of `KeyedLock`", &["lock"], Field::Share),
        column("`Semaphore`, per second", &["permits"], Field::BaselineRate),
        column("Share of permits", &["permits"], Field::Share),
    ],
    rows: &[
        ("1 | none", "goodput_t1_0ms_*/tokio"),
        ("1 | 10 ms", "goodput_t1_10ms_*/tokio"),
        ("1 | 100 ms", "goodput_t1_100ms_*/tokio"),
        ("1 | 1 s", "goodput_t1_1000ms_*/tokio"),
        ("2 | none", "goodput_t2_0ms_*/tokio"),
        ("2 | 10 ms", "goodput_t2_10ms_*/tokio"),
        ("2 | 100 ms", "goodput_t2_100ms_*/tokio"),
        ("2 | 1 s", "goodput_t2_1000ms_*/tokio"),
    ],
};

const TRANSFERS: Table = Table {
    name: "transfers",
    heading: "Two keys",
    columns: &[
        column("`acquire_array`", &["leases"], Field::Ours),
        column("Its ratio", &["leases"], Field::Ratio),
        column("Ratio of `KeyedLock::lock_all`", &["lock"], Field::Ratio),
    ],
    rows: &[
        ("Free, one thread", "transfers_free_*/dashmap"),
        ("64 tasks, 10,000 keys", "transfers_tasks_keys10000_*/dashmap"),
        ("64 tasks, 16 keys", "transfers_tasks_keys16_*/dashmap"),
        ("8 threads, 1,000 keys", "transfers_threads_keys1000_*/dashmap"),
        ("8 threads, 8 keys", "transfers_threads_keys8_*/dashmap"),
    ],
};

const REQUESTS: Table = Table {
    name: "requests",
    heading: "Four keys",
    columns: THREADS,
    rows: &[
        ("`KeyedRwLock::read`", "requests_read_4_keys*/dashmap"),
        ("`KeyedRwLock::write`", "requests_write_4_keys*/dashmap"),
    ],
};

const EVERYDAY: Table = Table {
    name: "everyday",
    heading: "Call | Keys",
    columns: TIMES_BY_THREADS,
    rows: &[
        ("`RwLeases`: a shared lease | 600", "everyday_shared*_600/best"),
        ("The same | 60,000", "everyday_shared*_60000/best"),
        ("`RwLeases`: an exclusive lease | 600", "everyday_exclusive*_600/best"),
        ("The same | 60,000", "everyday_exclusive*_60000/best"),
        ("`KeyedRwLock::read` | 600", "everyday_rw_lock*_600/best"),
        ("The same | 60,000", "everyday_rw_lock*_60000/best"),
        ("One of four permits | 600", "everyday_permit*_600/best"),
        ("The same | 60,000", "everyday_permit*_60000/best"),
        ("`LeasedMap::get` | 600", "everyday_map_get*_600/best"),
        ("The same | 60,000", "everyday_map_get*_60000/best"),
        ("`LeasedMap`: acquire and update | 600", "everyday_map_update*_600/best"),
        ("The same | 60,000", "everyday_map_update*_60000/best"),
        ("`LockedMap`: update | 600", "everyday_locked_map*_600/best"),
        ("The same | 60,000", "everyday_locked_map*_60000/best"),
        ("A flight without followers | 600", "everyday_flight*_600/best"),
        ("The same | 60,000", "everyday_flight*_60000/best"),
        ("`Shards::owner` | 600", "everyday_owner*_600/best"),
        ("The same | 60,000", "everyday_owner*_60000/best"),
        ("`Election::leader` | none", "everyday_leader*/best"),
        ("`ReadLease::read` | none", "everyday_read_lease*/best"),
        ("`Fenced::write` | none", "everyday_fenced*/best"),
    ],
};

const REGISTRY: Table = Table {
    name: "registry",
    heading: "Operation | Key",
    columns: TIMES_BY_THREADS,
    rows: &[
        ("`get` | `u64`", "registry_get_u64*/dashmap"),
        ("`get` | `String`", "registry_get_string*/dashmap"),
        ("Register and drop | `u64`", "registry_register_u64*/dashmap"),
        ("Register and drop | `String`", "registry_register_string*/dashmap"),
    ],
};

const REGISTRY_STALLS: Table = Table {
    name: "registry_stalls",
    heading: "Lookups on busy CPUs",
    columns: &[
        column("`Registry`, over 1 ms", &["ours"], Field::Stalls),
        column("Of", &["ours"], Field::Requests),
        column("`dashmap`, over 1 ms", &["dashmap"], Field::Stalls),
        column("Of", &["dashmap"], Field::Requests),
    ],
    rows: &[("`u64`", "registry_stalls_u64_*"), ("`String`", "registry_stalls_string_*")],
};

const SESSIONS: Table = Table {
    name: "sessions",
    heading: "Sessions, baseline",
    columns: &[
        column("`renew`", &["renew"], Field::Ratio),
        column("`with` and a renewal", &["touch"], Field::Ratio),
        column("`upsert`", &["upsert"], Field::Ratio),
        column("`read`", &["read"], Field::Ratio),
        column("Remove and insert", &["replace"], Field::Ratio),
    ],
    rows: &[
        ("1,000 integers, heaps", "sessions_int_1k_*_t1/heaps"),
        ("100,000 integers, heaps", "sessions_int_100k_*_t1/heaps"),
        ("100,000 strings, `moka`", "sessions_str_100k_*_t1/moka"),
    ],
};

const LATENESS: Table = Table {
    name: "lateness",
    heading: "Load, store",
    columns: &[
        column("Median", &["p50"], Field::Ours),
        column("Ratio", &["p50"], Field::Ratio),
        column("p99", &["p99"], Field::Ours),
        column("Ratio", &["p99"], Field::Ratio),
        column("CPU time", &["cpu"], Field::Ratio),
    ],
    rows: &[
        ("Steady, `Sessions`", "lapse_sessions_steady/*"),
        ("Steady, `Sessions::expired`", "lapse_sessions_received_steady/*"),
        ("Steady, `LeaseTable`", "lapse_table_steady/*"),
        ("The same, 100 ms retention", "lapse_table_tenth_steady/*"),
        ("Flood, `Sessions`", "lapse_sessions_flood_t64/*"),
        ("Flood, `Sessions::expired`", "lapse_sessions_received_flood_t64/*"),
        ("Flood, `LeaseTable`", "lapse_table_flood_t64/*"),
    ],
};

const TIMES_BY_THREADS: &[Column] = &[
    column("One thread", &["_t1"], Field::Ours),
    column("Peer", &["_t1"], Field::NamedBaseline),
    column("Ratio", &["_t1"], Field::Ratio),
    column("Two threads", &["_t2"], Field::Ours),
    column("Peer", &["_t2"], Field::NamedBaseline),
    column("Ratio", &["_t2"], Field::Ratio),
];

const TABLE_OPERATIONS: Table = Table {
    name: "table_operations",
    heading: "Operation | Key",
    columns: TIMES_BY_THREADS,
    rows: &[
        ("Grant and release | `u64`", "grant_release_key1k*/best"),
        ("Grant and release | `u128`", "grant_release_key1k_u128*/best"),
        ("Grant and release | `String`", "grant_release_key1k_string*/best"),
        ("Passed guard | `u64`", "grant_release_passed_key1k*/best"),
        ("Passed guard | `String`", "grant_release_passed_key1k_string*/best"),
        ("`renew` | `u64`", "renew_key1k*/best"),
        ("`renew` | `u128`", "renew_key1k_u128*/best"),
        ("`renew` | `String`", "renew_key1k_string*/best"),
        ("`renew_by_key` | `u64`", "renew_by_key_key1k*/best"),
        ("`renew_by_key` | `u128`", "renew_by_key_key1k_u128*/best"),
        ("`renew_by_key` | `String`", "renew_by_key_key1k_string*/best"),
        ("Rejection | `u64`", "reject_key1k*/best"),
        ("Rejection | `u128`", "reject_key1k_u128*/best"),
        ("Rejection | `String`", "reject_key1k_string*/best"),
        ("Takeover | `u64`", "takeover_key1k*/best"),
        ("Takeover | `u128`", "takeover_key1k_u128*/best"),
        ("Takeover | `String`", "takeover_key1k_string*/best"),
    ],
};

const OWN_KEYS: Table = Table {
    name: "own_keys",
    heading: "Two threads | Key",
    columns: &[
        column("Ratio in blocks", &[""], Field::Ratio),
        column("Our time, mixed", &["_mixed"], Field::Ours),
        column("Peer", &["_mixed"], Field::NamedBaseline),
        column("Ratio", &["_mixed"], Field::Ratio),
    ],
    rows: &[
        ("`renew` | `u64`", "renew_key1k*_t2/best"),
        ("`renew` | `u128`", "renew_key1k_u128*_t2/best"),
        ("`renew` | `String`", "renew_key1k_string*_t2/best"),
        ("`renew_by_key` | `u64`", "renew_by_key_key1k*_t2/best"),
        ("`renew_by_key` | `u128`", "renew_by_key_key1k_u128*_t2/best"),
        ("`renew_by_key` | `String`", "renew_by_key_key1k_string*_t2/best"),
        ("Takeover | `u64`", "takeover_key1k*_t2/best"),
        ("Takeover | `u128`", "takeover_key1k_u128*_t2/best"),
        ("Takeover | `String`", "takeover_key1k_string*_t2/best"),
    ],
};

const TABLE: Table = Table {
    name: "table",
    heading: "Keys",
    columns: TIMES_BY_THREADS,
    rows: &[
        ("16 recurring", "grant_release_key16*/best"),
        ("65,536 recurring", "grant_release_key64k*/best"),
        ("The same, strings", "grant_release_key64k_string*/best"),
        ("1,000,000 recurring", "grant_release_key1m*/best"),
        ("One-off", "one_off_u64*/maps"),
        ("One-off, 30,000 held", "one_off_u64_30000*/maps"),
    ],
};

const PLAIN: Table = Table {
    name: "plain",
    heading: "Operation | Keys",
    columns: &[
        column("One thread", &["_t1"], Field::Ours),
        column("The map", &["_t1"], Field::Baseline),
        column("Ratio", &["_t1"], Field::Ratio),
        column("Two threads", &["_t2"], Field::Ours),
        column("The map", &["_t2"], Field::Baseline),
        column("Ratio", &["_t2"], Field::Ratio),
    ],
    rows: &[
        ("Grant and release | 1,024 integers", "grant_release_key1k*/plain_dashmap"),
        ("Grant and release | 1,024 strings", "grant_release_key1k_string*/plain_dashmap"),
        ("Grant and release | 65,536 integers", "grant_release_key64k*/plain_dashmap"),
        ("Grant and release | 65,536 strings", "grant_release_key64k_string*/plain_dashmap"),
        ("`renew_by_key` | 1,024 integers", "renew_by_key_key1k*/plain_dashmap"),
        ("`renew_by_key` | 1,024 strings", "renew_by_key_key1k_string*/plain_dashmap"),
        ("Rejection | 1,024 integers", "reject_key1k*/plain_dashmap"),
        ("Rejection | 1,024 strings", "reject_key1k_string*/plain_dashmap"),
        ("Takeover | 1,024 integers", "takeover_key1k*/plain_dashmap"),
        ("Takeover | 1,024 strings", "takeover_key1k_string*/plain_dashmap"),
    ],
};

const OBSERVED: Table = Table {
    name: "observed",
    heading: "Setting, operation | Key",
    columns: &[
        column("With it", &["plain"], Field::Ours),
        column("Without", &["plain"], Field::Baseline),
        column("Ratio", &["plain"], Field::Ratio),
        column("Ratio to `dashmap`", &["dashmap"], Field::Ratio),
    ],
    rows: &[
        ("Histograms, `renew` | `u64`", "histograms_u64/*"),
        ("Histograms, `renew` | `String`", "histograms_string/*"),
        ("A subscription, grant and release | `u64`", "subscription_u64/*"),
        ("A subscription, grant and release | `String`", "subscription_string/*"),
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

const RUNNER: Table = Table {
    name: "runner",
    heading: "Workers, load",
    columns: &[
        column("The runner's time", &["loop"], Field::Ours),
        column("Ratio to a worker loop", &["loop"], Field::Ratio),
        column("To apalis", &["apalis"], Field::Ratio),
        column("To plain tokio", &["tokio"], Field::Ratio),
        column("To a channel", &["channel"], Field::Ratio),
    ],
    rows: &[
        ("32 tasks on one thread, backlog", "runner_tasks_backlog_t1/*"),
        ("The same on two threads", "runner_tasks_backlog_t2/*"),
        ("32 tasks on one thread, trickle", "runner_tasks_trickle_t1/*"),
        ("The same on two threads", "runner_tasks_trickle_t2/*"),
        ("4 threads, backlog", "runner_threads_backlog_t1/*"),
        ("4 threads, trickle", "runner_threads_trickle_t1/*"),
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
        (
            "A handover between two threads | a fair `parking_lot` unlock",
            "handover/parking_lot_fair",
        ),
        ("A request among 512 threads, worst type | two threads", "large_pool_worst_512/two"),
        ("A writer in a convoy of 128 threads, CPU time | a `KeyedLock`", "convoy_write_t128/lock"),
        ("The same if nine in ten requests read | a `KeyedLock`", "convoy_mixed_t128/lock"),
        ("The same with 512 threads | a `KeyedLock`", "convoy_mixed_t512/lock"),
        (
            "The maximum time of a grant while a table grows to a million keys, in a run's median repetition | `dashmap`",
            "grow_max/dashmap",
        ),
        ("The same for an insertion into a `LeasedMap` | the same", "grow_map_max/dashmap"),
        ("The same for a registration | the same", "grow_registry_max/dashmap"),
        ("The same for the start of a flight | the same", "grow_flights_max/dashmap"),
        (
            "A new key, a million requests after a burst of 200,000 leases, of which 20 stay | a fresh `Leases`",
            "after_200000/fresh",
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
    rows: &[("3,000", "keyed_heap_per_*_lease_3000"), ("1,000,000", "keyed_heap_per_*_lease")],
};

const FOOTPRINT: Table = Table {
    name: "footprint",
    heading: "Quantity",
    columns: &[column("Result", &[], Field::Amount)],
    rows: &[
        ("Growth of a `Leases` over millions of one-off keys, KiB", "keyed_heap_after_one_offs"),
        ("Peak of a process with a million actors in `renew_until`, MiB", "million_actors/peak"),
        ("A new `LeasedMap`, KiB", "map_heap_new"),
        ("One that is empty again after 10,000 entries, KiB", "map_heap_emptied"),
    ],
};

const TURNOVER: Table = Table {
    name: "turnover",
    heading: "Heap bytes per entry",
    columns: &[
        column("New", &["fresh"], Field::OursBytes),
        column("`heaps`, new", &["fresh"], Field::BaselineBytes),
        column("Aged", &["aged"], Field::OursBytes),
        column("`heaps`, aged", &["aged"], Field::BaselineBytes),
    ],
    rows: &[
        ("`LeaseTable`, `u64` key", "turnover_table_*/heaps"),
        ("`Sessions`, `u64` key, 32-byte value", "turnover_small_sessions_*/heaps"),
        ("`Sessions`, 32-character key, 200-byte value", "turnover_large_sessions_*/heaps"),
    ],
};
