//! What a shrinker does to the pages, and what it leaves alone.

use std::time::Duration;

use super::sparse_tests::{Table, builder, hold, pages, use_once};
use crate::clock::ManualClock;
use crate::mem::os::IS_SUPPORTED;
use crate::table::store::hash::Hash;
use crate::table::store::page::SPARSE_KEYS_MAX;
use crate::table::store::slot::SLOTS;
use crate::table::store::steps::steps_of;

const BURST: u64 = 400 * SLOTS as u64;

/// Releases the leases on all keys from `first` on.
fn release_from(table: &Table, first: u64) {
    for (key, lease) in table.iter().filter(|(key, _)| *key >= first) {
        table.release_by_key(&key, lease.token).unwrap();
    }
}

/// Each step is an entry of a directory that a replacement has moved.
#[test]
fn a_call_with_nothing_to_give_back_replaces_no_page() {
    for kept in [0, BURST / 100, BURST / 3, BURST] {
        let table = builder().build().unwrap();
        hold(&table, 0..BURST);
        release_from(&table, kept);
        table.shrink_to_fit();
        // The first call may have left pages that its own hazard pointer protected.
        table.shrink_to_fit();
        let bytes = table.memory_bytes();
        assert_eq!(steps_of(|| table.shrink_to_fit()), 0, "{kept} keys");
        assert!(table.memory_bytes() <= bytes);
    }
}

#[test]
#[cfg(not(leasehold_tiny))]
fn a_few_idle_keys_among_held_ones_cause_no_copies() {
    let table = builder().build().unwrap();
    hold(&table, 0..BURST);
    table.shrink_to_fit();
    use_once(&table, BURST..BURST + BURST / 10);
    let replaced = steps_of(|| table.shrink_to_fit());
    assert!(replaced < pages(&table) / 10, "{replaced} steps for {} pages", pages(&table));
}

#[test]
#[cfg(not(leasehold_tiny))]
fn a_small_table_loses_all_idle_keys_with_any_number_of_shards() {
    for shards in [1, 8, 128, 1_024] {
        let table = builder().shards(shards).build().unwrap();
        hold(&table, 0..800);
        use_once(&table, 800..1_000);
        table.shrink_to_fit();
        assert_eq!(table.resource_count(), 800, "{shards} shards");
    }
}

#[test]
fn a_replacement_moves_at_most_64_entries_afterwards() {
    let table = builder().build().unwrap();
    hold(&table, 0..BURST);
    release_from(&table, 0);
    table.shrink_to_fit();
    assert_eq!(pages(&table), 1 << (table.engine().shards[0].directory.depth() - 6));
}

/// The OS takes only whole pages, each of which has parts of several of the table's.
#[test]
fn the_pages_in_use_move_together() {
    let table = builder().build().unwrap();
    hold(&table, 0..BURST);
    release_from(&table, BURST / 10);
    table.shrink_to_fit();
    let arena = &table.engine().arena.0;
    let used = pages(&table) * arena.page_bytes();
    // Each chunk keeps the OS pages at its ends.
    let slack = 30 * crate::mem::os::os_page();
    assert!(arena.resident_bytes() < used + used / 3 + slack || !IS_SUPPORTED);
}

#[test]
#[ignore = "slow: it needs its full size"]
fn the_schedule_goes_with_the_pages() {
    let table = builder().build().unwrap();
    hold(&table, 0..10 * BURST);
    assert!(!table.sweep(usize::MAX).unwrap().more);
    // Relaxed: the test has only one thread.
    let schedule_bytes =
        || table.engine().schedule_bytes.load(core::sync::atomic::Ordering::Relaxed);
    let peak = schedule_bytes();
    release_from(&table, 100);
    table.shrink_to_fit();
    assert!(schedule_bytes() < peak / 10, "{} of {peak} bytes", schedule_bytes());
}

#[test]
fn a_small_table_returns_to_its_first_page_and_its_shortcut() {
    let table = builder().build().unwrap();
    hold(&table, 0..3 * SLOTS as u64);
    release_from(&table, 1);
    table.shrink_to_fit();
    assert_eq!(pages(&table), 1);
    let hash = Hash::of(&table.engine().hasher, &0_u64);
    assert!(table.engine().shortcut.page(hash).is_some());
}

#[test]
fn a_sparse_shard_merges_no_pages_that_it_would_split_again() {
    let table = builder().build().unwrap();
    hold(&table, 0..SPARSE_KEYS_MAX as u64 + 1);
    release_from(&table, SPARSE_KEYS_MAX as u64);
    table.shrink_to_fit();
    assert!(pages(&table) > 1);
}

#[test]
fn preallocated_pages_keep_their_computed_addresses() {
    let table = builder().capacity(2_048 * SLOTS).build().unwrap();
    use_once(&table, 0..100);
    assert_eq!(steps_of(|| table.shrink_to_fit()), 0);
}

/// The upper half of the directory still leads to a page from before the merge, which has no lease that is due.
#[cfg(not(leasehold_tiny))]
#[test]
fn a_sweep_opens_the_half_of_a_split_behind_an_unfinished_merge() {
    use crate::clock::Clock;
    use crate::table::store::hash_range::HashRange;
    use crate::table::waiting::queues::Request;

    let clock = ManualClock::new();
    let table = builder().clock(clock.clone()).build().unwrap();
    let engine = table.engine();
    let shard = &engine.shards[0];
    let hash = |key: &u64| Hash::of(&engine.hasher, key);
    let keys_in = |half| (100..).filter(move |key| hash(key).below_shard(0) >> 63 == half);
    hold(&table, 0..SPARSE_KEYS_MAX as u64 + 1);
    release_from(&table, 0);
    {
        let pinned = engine.pin();
        shard.merge_halfway(HashRange::new(0, 0, 0), &engine.shrinker().ctx(&pinned));
        // A stale hint leads a new key of the upper half to the merged page.
        let merged = shard.directory.page(0, &pinned);
        let key = keys_in(1).next().unwrap();
        let request = Request { holder: crate::id::HolderId::mint(), ticks: 10, now: clock.now() };
        let peek = engine.begin_peek(merged).unwrap();
        assert!(engine.grant_new(merged, hash(&key), &key, request, &peek).is_some());
        drop(peek);
        keys_in(0).take(SPARSE_KEYS_MAX - 1).for_each(|key| hold(&table, key..key + 1));
        shard.split_halfway(merged, &engine.ctx(clock.now(), &pinned));
    }
    clock.advance(Duration::from_secs(1));
    while table.sweep(usize::MAX).unwrap().more {}
    assert_eq!(table.stats().expirations, 1);
}

/// Without the sweeper's state, the shrinker cannot take the spare pages off the stack. So it must not zero their links.
#[test]
fn listed_pages_wait_for_a_later_call_while_a_sweep_is_stuck() {
    let clock = ManualClock::new();
    let table = builder().clock(clock.clone()).build().unwrap();
    hold(&table, 0..BURST);
    release_from(&table, 100);
    let peak = table.memory_bytes();
    let state = table.engine().sweep_state.lock().take();
    table.shrink_to_fit();
    *table.engine().sweep_state.lock() = state;
    clock.advance(Duration::from_secs(61));
    assert_eq!(table.sweep(usize::MAX).unwrap().expired, 100);
    table.shrink_to_fit();
    // Tiny pages need a large directory, which never shrinks.
    let limit = if cfg!(leasehold_tiny) { peak * 7 / 8 } else { peak / 4 };
    assert!(table.memory_bytes() < limit || !IS_SUPPORTED);
}
