//! The generated text outside the manual's tables: the words of each line, and the cells of its values.

use super::Ratio::{Mean, Of};
use super::Value::{
    Cell, FastestPeer, LargestRatio, Losses, LossesAmong, Machines, Multiple, Provenance,
    RatioRange, Verdict, Versus,
};
use super::results::Field::{Baseline, Ours};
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
            "| `leasehold-actors`: call one of 1,000, against actor frameworks | {} |",
            &[FastestPeer(&[
                "on_demand_1000_t1/kameo",
                "on_demand_1000_t1/ractor",
                "on_demand_1000_t1/actix",
            ])],
        ),
        line(
            "| `Pool`: an empty closure, eight threads, 64 callers | {} |",
            &[FastestPeer(&[
                "pool_tasks64_0us/spawn_blocking",
                "pool_tasks64_0us/rayon",
                "pool_tasks64_0us/blocking",
            ])],
        ),
        line(
            "| `Claims`: an async job in a backlog | {} |",
            &[FastestPeer(&["runner_tasks_backlog_t1/tokio", "runner_tasks_backlog_t1/apalis"])],
        ),
        line(
            "| The same, against a peer that also retries | {} |",
            &[FastestPeer(&["runner_tasks_backlog_t1/apalis"])],
        ),
        line(
            "| Against that peer, two threads | {} |",
            &[FastestPeer(&["runner_tasks_backlog_t2/apalis"])],
        ),
        line("", &[]),
    ],
};

/// What is behind the README's conclusion.
pub(super) const MEANS: Passage = Passage {
    name: "means",
    lines: &[
        line(
            "Beside `papaya`, the same means are {} on one thread and {} on two.",
            &[Multiple(Mean("/papaya")), Multiple(Mean("_t2/papaya"))],
        ),
        line("", &[]),
        line("On one thread, a CAS takes {}, and a clock read {}.", CAS_AND_CLOCK),
    ],
};

pub(super) const WINS: Passage = Passage {
    name: "wins",
    lines: &[
        line(
            "- **[Large tables][results: table size and new keys].** With a million recurring keys, \
             the table takes {} the fastest peer's time on one thread. Only the table uses huge pages.",
            &[Multiple(Of("grant_release_key1m/best"))],
        ),
        line("", &[]),
    ],
};

/// The losses that a reader would not expect from the wins.
pub(super) const SLOWER: Passage = Passage {
    name: "slower",
    lines: &[
        line(
            "- **[Held keys][results: held keys] and [heartbeats][results: renewals expiries and actors].** \
             A lease of `Leases` takes more memory than a locked map's entry. It loses to such a map with {}.",
            &[LossesAmong(&[
                ("1,000 held keys on one thread", "held_u64_1000_t1/best"),
                ("a million keys on one thread", "held_u64_1000000_t1/best"),
                ("a million keys on two threads", "held_u64_1000000_t2/best"),
                ("heartbeats of 3,000 leases on one thread", "beats_3000/heaps"),
                ("heartbeats of 100,000 on one thread", "beats_100000/heaps"),
            ])],
        ),
        line(
            "- **[Actors][results: actors on demand].** No peer has a lease. With 30,000 actors on one thread, a call loses to {}.",
            &[LossesAmong(&[
                ("kameo", "on_demand_30000_t1/kameo"),
                ("ractor", "on_demand_30000_t1/ractor"),
                ("actix", "on_demand_30000_t1/actix"),
                ("channels with an idle timeout", "on_demand_30000_t1/senders"),
                ("bare channels", "on_demand_30000_t1/bare"),
            ])],
        ),
    ],
};

pub(super) const LOSSES: Passage =
    Passage { name: "losses", lines: &[line("{}", &[Losses]), line("", &[])] };

pub(super) const MIXED_KEYS: Passage = Passage {
    name: "mixed_keys",
    lines: &[line(
        "If the keys are inserted in random order instead, on two threads the table takes {} the fastest peer's time to renew by key, and {} to take over.",
        &[RatioRange("renew_by_key*_mixed_t2/best"), RatioRange("takeover*_mixed_t2/best")],
    )],
};

/// The times of a CAS and of a clock read, which share one cell.
const CAS_AND_CLOCK: &[Value] = &[Cell("calls_cas/clock", Ours), Cell("calls_cas/clock", Baseline)];

pub(super) const PRIMITIVES: Passage = Passage {
    name: "primitives",
    lines: &[line(
        "On one thread, the CAS takes {}, and the clock read {} (`calls_cas/clock`).",
        CAS_AND_CLOCK,
    )],
};

/// The cost of observing a table.
pub(super) const OBSERVERS: Passage = Passage {
    name: "observers",
    lines: &[
        line(
            "On one thread, a table's renewal of a `u64` key takes {} with `Builder::histograms`, and {} without.",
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
             On one thread, it takes up to {} the peer's time.",
            &[LargestRatio("lapse_table_tenth_*")],
        ),
        line(
            "- `Claims` against a bare channel, which cannot redeliver a job. On one to four threads, it takes up to {} the channel's time.",
            &[LargestRatio("*/channel")],
        ),
        line("", &[]),
    ],
};

/// The README's results: the conclusion, and a row for each operation, whichever side wins it.
///
/// The section has at most 160 words beside the table. Any word that says who wins is a value.
pub(super) const SUMMARY: Passage = Passage {
    name: "results",
    lines: &[
        line(
            "With recurring keys, `LeaseTable` is **{} on one thread** ({} the time of a `dashmap` lease), and **{} on two** ({}). \
             Against `papaya`, it is {} on two ({}). \
             With new keys, which `Leases` is built for, the table is **{}** ({} a locked map's time, on one thread).",
            &[
                Verdict(Mean("/dashmap")),
                Multiple(Mean("/dashmap")),
                Verdict(Mean("_t2/dashmap")),
                Multiple(Mean("_t2/dashmap")),
                Verdict(Mean("_t2/papaya")),
                Multiple(Mean("_t2/papaya")),
                Verdict(Of("one_off_u64_t1/maps")),
                Multiple(Of("one_off_u64_t1/maps")),
            ],
        ),
        line("", &[]),
        line(
            "With one `u64` key at a time, `Leases` is {} on one thread ({} the fastest keyed lock's time), and {} on two ({}). \
             On one thread, it is slower than a locked map for {}.",
            &[
                Verdict(Of("keyed_typical_t1_shared/best")),
                Multiple(Of("keyed_typical_t1_shared/best")),
                Verdict(Of("keyed_typical_t2_shared/best")),
                Multiple(Of("keyed_typical_t2_shared/best")),
                LossesAmong(&[
                    ("1,000 held keys", "held_u64_1000_t1/best"),
                    ("a million held keys", "held_u64_1000000_t1/best"),
                    ("heartbeats", "beats_3000/heaps"),
                    ("expiries", "expiry_3000/heaps"),
                    ("two-key requests", "transfers_free_leases/dashmap"),
                ]),
            ],
        ),
        line("", &[]),
        line(
            "A call in `leasehold-actors` takes {} kameo's time and {} actix's (1,000 actors, one thread).",
            &[Multiple(Of("on_demand_1000_t1/kameo")), Multiple(Of("on_demand_1000_t1/actix"))],
        ),
        line("", &[]),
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
            "Times are per operation, with 1,024 keys unless stated, on {}. Compare only within a pair.",
            &[Machines],
        ),
    ],
};
