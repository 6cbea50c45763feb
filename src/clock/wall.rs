//! The wall clock, which labels recordings and session tokens. No lease expires by it.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the system time. Miri's isolation has none, so there it is always the epoch.
pub(crate) fn now() -> SystemTime {
    if cfg!(miri) { UNIX_EPOCH } else { SystemTime::now() }
}
