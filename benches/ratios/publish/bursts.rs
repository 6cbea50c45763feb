//! The published memory after a burst: the full table, and the manual's sentences.

use super::Value::Cell;
use super::results::Field::Mebibytes;
use super::{Column, Line, Passage, Table};

pub(super) const TABLE: Table = Table {
    name: "bursts",
    heading: "Resident MiB, after `malloc_trim`",
    columns: &[
        Column { heading: "At the peak", fills: &["peak"], field: Mebibytes },
        Column { heading: "After the burst", fills: &["released"], field: Mebibytes },
        Column { heading: "After the call", fills: &["shrunk"], field: Mebibytes },
    ],
    rows: &[
        ("`LeaseTable`", "burst_table_*"),
        ("`Sessions`", "burst_sessions_*"),
        ("`Leases`", "burst_leases_*"),
        ("`Leases`, with a holder per request", "burst_holders_*"),
        ("`KeyedLock`", "burst_lock_*"),
        ("`KeyedRwLock`", "burst_rw_lock_*"),
        ("`LockedMap`", "burst_locked_map_*"),
        ("`lockmap`, which has no such call", "burst_lockmap_*"),
        ("`dashmap`, with `shrink_to_fit`", "burst_dashmap_*"),
        ("`moka`, with `run_pending_tasks`", "burst_moka_*"),
    ],
    saved_only: &[],
};

pub(super) const SENTENCE: Passage = Passage {
    name: "burst",
    lines: &[Line {
        text: "After a burst of a million `u64` keys, `shrink_to_fit` and `malloc_trim` take a `LeaseTable` \
               from {} to {} MiB, and a `Leases` from {} to {} MiB.\n\
               `lockmap` ends at {} MiB, `dashmap` at {} and `moka` at {}.",
        values: &[
            Cell("burst_table_released", Mebibytes),
            Cell("burst_table_shrunk", Mebibytes),
            Cell("burst_leases_released", Mebibytes),
            Cell("burst_leases_shrunk", Mebibytes),
            Cell("burst_lockmap_shrunk", Mebibytes),
            Cell("burst_dashmap_shrunk", Mebibytes),
            Cell("burst_moka_shrunk", Mebibytes),
        ],
    }],
};
