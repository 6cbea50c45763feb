//! Picks the README's losses: the largest ratios in the manual's tables, among peers that do the same job.

use super::results::{Field, Results};
use super::tables::PERFORMANCE;

/// The number of losses that the README names.
const NAMED: usize = 4;

/// The words for what a cell measures, by the start of its name. Only the largest ratio of each subject counts.
const SUBJECTS: &[(&str, &str)] = &[
    ("beats_", "a heartbeat"),
    ("busy_", "a message to an actor"),
    ("contended_locked_map", "a `LockedMap` update"),
    ("contended_permits", "a permit"),
    ("contended_rw_lock", "a `KeyedRwLock`"),
    ("expiry_", "a grant and its expiry"),
    ("grant_release_", "a recurring key in a `LeaseTable`"),
    ("grow_", "the slowest grant in a growing `LeaseTable`"),
    ("guarded_", "an async request"),
    ("held_", "a request beside many held keys"),
    ("keyed_", "a free key"),
    ("one_off_", "a one-off key in a `LeaseTable`"),
    ("permits_", "a permit"),
    ("pool_", "a closure in a `Pool`"),
    ("requests_", "a `KeyedRwLock`"),
    ("sessions_", "a call on `Sessions`"),
    ("values_guard", "a `LockedMap` update"),
    ("values_update", "a `LeasedMap` update"),
];

/// Returns the words for a cell's baseline, or `None` if that is no peer.
fn peer(cell: &str) -> Option<&'static str> {
    let (_, baseline) = cell.split_once('/')?;
    Some(match baseline {
        "best" => "the fastest peer",
        "blocking" => "`blocking`",
        "dashmap" | "timeouts" => "`dashmap`",
        "heaps" | "maps" => "locked maps",
        "lockmap" => "`lockmap`",
        "moka" => "`moka`",
        "rayon" => "rayon",
        "semaphore" => "tokio's semaphores",
        "spawn_blocking" => "`spawn_blocking`",
        "tokio" => "a map of tokio's primitives",
        // A channel neither leases nor retries a job, and the other two are our own types.
        "channel" | "fresh" | "lock" => return None,
        _ => panic!("say whether the baseline of `{cell}` is a peer"),
    })
}

fn subject(cell: &str) -> &'static str {
    let found = SUBJECTS.iter().find(|(start, _)| cell.starts_with(start));
    found.unwrap_or_else(|| panic!("name the subject of `{cell}`")).1
}

/// Returns the cells to pick from. The contended ones of `Leases` and `KeyedLock` are left out, as the README always names
/// their worst.
pub(super) fn candidates() -> Vec<String> {
    let mut cells = Vec::new();
    for table in PERFORMANCE {
        for column in table.columns.iter().filter(|column| matches!(column.field, Field::Ratio)) {
            cells.extend(table.rows.iter().filter_map(|(_, pattern)| table.cell(pattern, column)));
        }
    }
    let is_named = |cell: &str| cell.starts_with("contended_") && cell.ends_with("/best");
    cells.retain(|cell| !is_named(cell) && peer(cell).is_some());
    cells
}

/// Returns the largest losses as a part of a sentence.
pub(super) fn largest(results: &Results) -> String {
    let mut losses = Vec::new();
    for cell in candidates() {
        if let Some((ratio, peer)) = results.get(&cell, Field::Ratio).zip(peer(&cell)) {
            losses.push((ratio, subject(&cell), peer));
        }
    }
    losses.sort_by(|a, b| b.0.total_cmp(&a.0));

    let mut named = Vec::new();
    let mut phrases = Vec::new();
    for (ratio, subject, peer) in losses {
        if named.len() < NAMED && !named.contains(&subject) {
            named.push(subject);
            phrases.push(format!("{subject} {} ({peer})", Field::Ratio.format(ratio)));
        }
    }
    phrases.join(", ")
}
