//! What the OS sees when a registry gives its memory back.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::time::Duration;

use leasehold::registry::Registry;

use super::huge_pages::disable_huge_pages;
use super::leases_memory::{is_emulated, resident_bytes};
use crate::support::process::{is_child, this_test};

#[test]
#[ignore = "slow: the OS sees only a large burst"]
fn a_shrink_gives_back_most_of_a_burst() {
    if is_emulated() {
        return;
    }
    if !is_child() {
        // `malloc_trim` leaves the free top of each arena but the first.
        let output = this_test().env("MALLOC_ARENA_MAX", "1").output().unwrap();
        return assert!(
            String::from_utf8_lossy(&output.stdout).contains(" 1 passed"),
            "{output:?}"
        );
    }
    disable_huge_pages();
    let start = resident_bytes();
    let registry = Registry::<u64, u64>::default();
    let node = registry.provider("node", Duration::from_secs(3_600));
    let mut owned = Vec::from_iter((0..100_000).map(|key| node.register(key, 0).wait().unwrap()));
    let peak = resident_bytes() - start;
    owned.retain(|it| it.key() % 10_000 == 0);
    owned.shrink_to_fit();
    registry.shrink_to_fit();
    let left = resident_bytes().saturating_sub(start);
    assert!(left < peak / 8, "{left} of {peak} bytes are resident");
    assert_eq!(registry.entries().len(), 10);
}
