//! The generated text outside the manual's tables: the words of each line, and the cells of its values.

use super::Value::{Cell, FastestPeer, Losses, Provenance};
use super::results::Field::Baseline;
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
            "| `Leases`: acquire and release a free key | {} |",
            &[FastestPeer(&["keyed_typical_t1_shared/best"])],
        ),
        line("| The same, two threads | {} |", &[FastestPeer(&["keyed_typical_t2_shared/best"])]),
        line(
            "| `KeyedLock`: the same, one thread | {} |",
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
            "| `Claims`: an async job in a backlog | {} (plain tokio, without retries: {}) |",
            &[
                FastestPeer(&["runner_tasks_backlog/apalis"]),
                Cell("runner_tasks_backlog/tokio", Baseline),
            ],
        ),
        line("", &[]),
        line("The largest losses in [all results](docs/performance.md): {}.", &[Losses]),
        line("{}", &[Provenance]),
    ],
};
