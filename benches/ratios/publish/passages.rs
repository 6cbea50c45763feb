//! The generated text outside the manual's tables: the words of each line, and the cells of its values.

use super::Value::{Cell, FastestPeer, LargestRatio, Losses, Provenance};
use super::results::Field::{Requests, Stalls};
use super::{Line, Passage, Value};

const fn line(text: &'static str, values: &'static [Value]) -> Line {
    Line { text, values }
}

pub(super) const RUN: Passage = Passage { name: "run", lines: &[line("{}", &[Provenance])] };

/// The README's results: an operation for each row of its table "Choosing a type".
pub(super) const SUMMARY: Passage = Passage {
    name: "results",
    lines: &[
        line("| Operation | Our time | Fastest peer | Its time |", &[]),
        line("|---|---|---|---|", &[]),
        line(
            "| `LeaseTable`: acquire and release one of 1,024 recurring integer keys | {} |",
            &[FastestPeer(&["grant_release_key1k/best"])],
        ),
        line("| The same, two threads | {} |", &[FastestPeer(&["grant_release_key1k_t2/best"])]),
        line(
            "| The same, one thread and a million keys | {} |",
            &[FastestPeer(&["grant_release_key1m/best"])],
        ),
        line(
            "| `Leases`: acquire and release a free integer key, recurring or new | {} |",
            &[FastestPeer(&["keyed_typical_t1_shared/best"])],
        ),
        line("| The same, two threads | {} |", &[FastestPeer(&["keyed_typical_t2_shared/best"])]),
        line(
            "| `KeyedLock`: the same integer keys, one thread | {} |",
            &[FastestPeer(&["keyed_typical_t1_lock/best"])],
        ),
        line(
            "| `Sessions`: update and renew one of 100,000 | {} |",
            &[FastestPeer(&[
                "sessions_int_100k_touch_t1/heaps",
                "sessions_int_100k_touch_t1/moka",
            ])],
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
        line(
            "- **Stalls on busy CPUs:** {} of {} requests to `LeaseTable` took over 1 ms, {} of {} to `Leases`, \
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
        line(
            "- **Largest losses** to a peer, by ratio, in the [full results](docs/performance.md): {}.",
            &[Losses],
        ),
        line(
            "  That leaves out build time, memory, comparisons among our own types, \
             a table that evicts keys sooner than we advise (up to {} the peer's time), \
             and `Claims` against a bare channel, which cannot redeliver a job (up to {}).",
            &[LargestRatio("lapse_table_tenth_*"), LargestRatio("*/channel")],
        ),
        line("- {}", &[Provenance]),
    ],
};
