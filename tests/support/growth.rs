//! Makes the index of `Leases` grow, through the public API.

use std::time::Duration;

use leasehold::{Key, Lease, Leases, Watch};

use super::TERM;

/// The keys that [`crowd`] holds begin here.
pub const FIRST_FILLER: u64 = 1 << 40;
/// So many held keys make an index grow, and so many make it grow as far as it can.
pub const GROWS_ONCE: u64 = if cfg!(leasehold_tiny) { 100 } else { 8_000 };
pub const GROWS_FULLY: u64 = if cfg!(leasehold_tiny) { 1_000 } else { 500_000 };

/// Returns how many levels the index has added.
pub fn growths<K: Key>(leases: &Leases<K>) -> usize {
    digit_after("index_growths: ", &format!("{leases:?}"))
}

/// Returns the level of the index on which requests take their cells.
pub fn active_level<K: Key>(leases: &Leases<K>) -> usize {
    digit_after("index_level: ", &format!("{leases:?}"))
}

fn digit_after(label: &str, text: &str) -> usize {
    text.split_once(label).map_or(0, |(_, rest)| rest[..1].parse().unwrap())
}

/// Acquires so many keys that no test uses otherwise.
pub fn crowd<K: Key>(leases: &Leases<K>, count: u64, key: &dyn Fn(u64) -> K) -> Vec<Lease<K>> {
    let holder = leases.holder("crowd", 100 * TERM);
    let acquire = |number| holder.acquire(key(FIRST_FILLER + number)).if_free().wait().unwrap();
    (0..count).map(acquire).collect()
}

/// Makes the index grow if the leases have one, and leaves no key held.
pub fn grow<K: Key>(leases: &Leases<K>, key: &dyn Fn(u64) -> K) {
    drop(crowd(leases, GROWS_ONCE + GROWS_ONCE / 2, key));
    assert!(growths(leases) > 0 || format!("{leases:?}").contains("fast_path: false"));
}

/// Makes the requests for a free key use the table, until the result is dropped.
pub fn divert<K: Key>(leases: &Leases<K>, key: K) -> Watch<K> {
    // The longest term misses the fast path, and a watch keeps the count of its lease.
    leases.holder("diverter", Duration::from_secs(898_560)).acquire(key).wait().unwrap().watch()
}
