//! The published memory after a burst.

use super::results::Field::Mebibytes;
use super::{Column, Table};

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
};
