//! The generated text outside the manual's tables: the words of each line, and the cells of its values.

use super::Value::{
    Cell, FastestPeer, LargestRatio, Losses, Machines, MeanRatio, Provenance, RatioRange, Versus,
};
use super::results::Field::{Baseline, Ours, Requests, Stalls};
use super::{Line, Passage, Value};

const fn line(text: &'static str, values: &'static [Value]) -> Line {
    Line { text, values }
}

pub(super) const RUN: Passage = Passage { name: "run", lines: &[line("{}", &[Provenance])] };

/// A typical operation of each type.
pub(super) const OVERVIEW: Passage = Passage {
    name: "overview",
    lines: &[
        line("| Operation | Our time | Fastest peer | Its time |", &[]),
        line("|---|---|---|---|", &[]),
        line(
            "| `LeaseTable`: acquire and release one of 1,024 recurring `u64` keys | {} |",
            &[FastestPeer(&["grant_release_key1k/best"])],
        ),
        line("| The same, two threads | {} |", &[FastestPeer(&["grant_release_key1k_t2/best"])]),
        line("| A new key, one thread | {} |", &[FastestPeer(&["one_off_u64_t1/maps"])]),
        line(
            "| `Leases`: acquire and release a free `u64` key, recurring or new | {} |",
            &[FastestPeer(&["keyed_typical_t1_shared/best"])],
        ),
        line("| The same, two threads | {} |", &[FastestPeer(&["keyed_typical_t2_shared/best"])]),
        line(
            "| `KeyedLock`: the same keys, one thread | {} |",
            &[FastestPeer(&["keyed_typical_t1_lock/best"])],
        ),
        line(
            "| `Permit`: acquire and release one of four | {} |",
            &[FastestPeer(&["permits_0_of_4/semaphore"])],
        ),
        line(
            "| `LeasedMap`: acquire a key and update its value | {} |",
            &[FastestPeer(&["values_update_t1/lockmap"])],
        ),
        line(
            "| `Sessions`: update and renew one of 100,000 | {} |",
            &[FastestPeer(&[
                "sessions_int_100k_touch_t1/heaps",
                "sessions_int_100k_touch_t1/moka",
            ])],
        ),
        line(
            "| `Registry`: look up one of 10,000 `u64` keys | {} |",
            &[FastestPeer(&["registry_get_u64_t1/dashmap"])],
        ),
        line(
            "| `Pool`: an empty closure, 64 callers | {} |",
            &[FastestPeer(&[
                "pool_tasks64_0us/spawn_blocking",
                "pool_tasks64_0us/rayon",
                "pool_tasks64_0us/blocking",
            ])],
        ),
        line(
            "| `Claims`: an async job in a backlog | {} |",
            &[FastestPeer(&["runner_tasks_backlog/tokio", "runner_tasks_backlog/apalis"])],
        ),
        line(
            "| The same, against a peer that also retries | {} |",
            &[FastestPeer(&["runner_tasks_backlog/apalis"])],
        ),
        line("", &[]),
    ],
};

pub(super) const MIXED_KEYS: Passage = Passage {
    name: "mixed_keys",
    lines: &[line(
        "If each thread's own keys were inserted in random order instead, the table's renewals and takeovers take {} the fastest peer's time.",
        &[RatioRange("*_mixed_t2/best")],
    )],
};

/// The times of a CAS and of a clock read, which share one cell.
const CAS_AND_CLOCK: &[Value] = &[Cell("calls_cas/clock", Ours), Cell("calls_cas/clock", Baseline)];

pub(super) const PRIMITIVES: Passage = Passage {
    name: "primitives",
    lines: &[line("The CAS takes {}, and the clock read {} (`calls_cas/clock`).", CAS_AND_CLOCK)],
};

/// The cost of observing a table.
pub(super) const OBSERVERS: Passage = Passage {
    name: "observers",
    lines: &[
        line(
            "With `Builder::histograms`, a table's renewal of a `u64` key takes {}, against {} without.",
            &[Cell("histograms_u64/plain", Ours), Cell("histograms_u64/plain", Baseline)],
        ),
        line(
            "With a subscription, each release sends an event. A grant, its release and receiving that event take {}, against {} without.",
            &[Cell("subscription_u64/plain", Ours), Cell("subscription_u64/plain", Baseline)],
        ),
    ],
};

/// The comparisons of run times that the ranking of losses leaves out.
pub(super) const EXCLUSIONS: Passage = Passage {
    name: "exclusions",
    lines: &[
        line(
            "- A table with a [retention of 100 ms](#expiry-lateness), which we advise against for a TTL of 1 s. \
             It takes up to {} the peer's time.",
            &[LargestRatio("lapse_table_tenth_*")],
        ),
        line(
            "- `Claims` against a bare channel, which cannot redeliver a job. It takes up to {} the channel's time.",
            &[LargestRatio("*/channel")],
        ),
        line("", &[]),
    ],
};

/// The README's results. The table has a row for each operation, whichever side wins it.
pub(super) const SUMMARY: Passage = Passage {
    name: "results",
    lines: &[
        line(
            "| `LeaseTable` vs the fastest peer | `u64`, 1 thread | `u64`, 2 threads | `String`, 1 thread | `String`, 2 threads |",
            &[],
        ),
        line("|---|---|---|---|---|", &[]),
        line(
            "| Acquire and release | {} | {} | {} | {} |",
            &[
                Versus("grant_release_key1k/best"),
                Versus("grant_release_key1k_t2/best"),
                Versus("grant_release_key1k_string/best"),
                Versus("grant_release_key1k_string_t2/best"),
            ],
        ),
        line(
            "| The same, with a million keys | {} | {} | not measured | not measured |",
            &[Versus("grant_release_key1m/best"), Versus("grant_release_key1m_t2/best")],
        ),
        line(
            "| Renew through the guard; peers look up the key | {} | {} | {} | {} |",
            &[
                Versus("renew_key1k/best"),
                Versus("renew_key1k_t2/best"),
                Versus("renew_key1k_string/best"),
                Versus("renew_key1k_string_t2/best"),
            ],
        ),
        line(
            "| Renew by key | {} | {} | {} | {} |",
            &[
                Versus("renew_by_key_key1k/best"),
                Versus("renew_by_key_key1k_t2/best"),
                Versus("renew_by_key_key1k_string/best"),
                Versus("renew_by_key_key1k_string_t2/best"),
            ],
        ),
        line(
            "| Reject a held key | {} | {} | {} | {} |",
            &[
                Versus("reject_key1k/best"),
                Versus("reject_key1k_t2/best"),
                Versus("reject_key1k_string/best"),
                Versus("reject_key1k_string_t2/best"),
            ],
        ),
        line(
            "| Take over an expired lease | {} | {} | {} | {} |",
            &[
                Versus("takeover_key1k/best"),
                Versus("takeover_key1k_t2/best"),
                Versus("takeover_key1k_string/best"),
                Versus("takeover_key1k_string_t2/best"),
            ],
        ),
        line("", &[]),
        line(
            "Each is the time of one operation, on {}. There are 1,024 recurring keys, except in the second row. \
             There the table uses huge pages, and the peers do not. On two threads, each renews or takes over its own \
             [block of keys](docs/performance.md#where-it-is-slower).",
            &[Machines],
        ),
        line("", &[]),
        line(
            "**A program picks one map, not one per cell.** The table takes {} `dashmap`'s time on one thread, and {} on two. \
             Beside `papaya`, it takes {} and {}. These are geometric means over the rows with 1,024 keys.",
            &[
                MeanRatio("/dashmap"),
                MeanRatio("_t2/dashmap"),
                MeanRatio("/papaya"),
                MeanRatio("_t2/papaya"),
            ],
        ),
        line("", &[]),
        line(
            "A CAS takes {} on this machine, and a clock read {}. \
             Where a CAS is cheap, an uncontended lock is too, so a map with locks pays little until a second thread comes.",
            CAS_AND_CLOCK,
        ),
        line("", &[]),
        line(
            "**Stalls on busy CPUs:** {} of {} requests to `LeaseTable` took over 1 ms, {} of {} to `Leases`, \
             and {} of {} to `dashmap`. This test, on the right of the chart, is `dashmap`'s worst case: \
             every key is new, so every request takes a write lock.",
            &[
                Cell("tail_equal_table", Stalls),
                Cell("tail_equal_table", Requests),
                Cell("tail_equal_leases", Stalls),
                Cell("tail_equal_leases", Requests),
                Cell("tail_equal_dashmap", Stalls),
                Cell("tail_equal_dashmap", Requests),
            ],
        ),
        line("", &[]),
        line("**Our three [largest losses](benches/README.md#largest-losses)** to a peer:", &[]),
        line("", &[]),
        line("{}", &[Losses]),
    ],
};
