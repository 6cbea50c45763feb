//! The wall clock, which labels recordings and lets tokens rise across restarts. No lease expires by it.

use core::hash::BuildHasher;
use std::hash::RandomState;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::sync::process;

/// Returns the system time. Miri's isolation and bare WebAssembly have none, so there it is always the epoch.
pub(crate) fn now() -> SystemTime {
    let has_none = cfg!(any(miri, all(target_family = "wasm", target_os = "unknown")));
    if has_none { UNIX_EPOCH } else { SystemTime::now() }
}

/// Returns random bits that tell an instance from those of other processes.
pub(crate) fn nonce() -> u64 {
    // Forked siblings inherit the keys of `RandomState`, so this hashes what differs between them.
    RandomState::new().hash_one((process::id(), now()))
}
