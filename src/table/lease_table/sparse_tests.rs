//! Which tables keep their pages half full.

use std::ops::Range;
use std::time::Duration;

use crate::clock::ManualClock;
use crate::error::TryAcquireError;
use crate::id::HolderId;
use crate::key::hasher::DefaultHashBuilder;
use crate::table::builder::{Builder, SPARSE_PAGES};
use crate::table::lease_table::LeaseTable;
use crate::table::store::page::SPARSE_KEYS_MAX;
use crate::table::store::slot::SLOTS;
use crate::table::store::steps::steps_of;

pub(super) type Table = LeaseTable<u64, DefaultHashBuilder, ManualClock>;

const TERM: Duration = Duration::from_secs(60);
const HALF: u64 = SPARSE_KEYS_MAX as u64;

pub(super) fn builder() -> Builder<u64, DefaultHashBuilder, ManualClock> {
    LeaseTable::builder().clock(ManualClock::new()).sweep_by_hand().shards(1)
}

pub(super) fn hold(table: &Table, keys: Range<u64>) {
    for key in keys {
        table.try_acquire(&key, HolderId::new(1).unwrap(), TERM).unwrap().into_grant();
    }
}

pub(super) fn use_once(table: &Table, keys: Range<u64>) {
    for key in keys {
        drop(table.try_acquire(&key, HolderId::new(1).unwrap(), TERM).unwrap());
    }
}

pub(super) fn pages(table: &Table) -> usize {
    table.engine().shards.iter().map(|shard| shard.page_count() as usize).sum()
}

#[test]
fn a_page_splits_at_half_unless_the_table_is_built_small() {
    for (builder, room) in [(builder(), HALF), (builder().small(), SLOTS as u64)] {
        let table = builder.build().unwrap();
        hold(&table, 0..room);
        assert_eq!(pages(&table), 1);
        hold(&table, room..room + 1);
        assert!(pages(&table) > 1);
    }
}

#[test]
fn sessions_fill_their_pages() {
    let table = builder().for_bound_leases(TERM).build().unwrap();
    assert!(!table.engine().shards[0].is_sparse(&table.engine().limits));
}

#[test]
fn a_larger_table_fills_its_pages() {
    let table = builder().build().unwrap();
    // More keys than its sparse pages could take.
    let keys = (SPARSE_PAGES * SLOTS * 5 / 4) as u64;
    hold(&table, 0..keys);
    // Pages that split at half would be about a third full.
    assert!(pages(&table) as u64 * HALF < keys * 9 / 8, "{} pages", pages(&table));
}

#[test]
fn a_capacity_starts_sparse_up_to_the_same_size() {
    let full_page = SLOTS * 3 / 4;
    let pages_for = |builder: Builder<_, _, _>, full_pages: usize| {
        pages(&builder.capacity(full_pages * full_page).build().unwrap())
    };
    assert_eq!(pages_for(builder(), 0), 1);
    assert_eq!(pages_for(builder(), 4), 8);
    assert_eq!(pages_for(builder().small(), 4), 4);
    assert_eq!(pages_for(builder(), SPARSE_PAGES), SPARSE_PAGES);
    assert_eq!(pages_for(builder(), 2 * SPARSE_PAGES), 2 * SPARSE_PAGES);
}

#[cfg(not(leasehold_tiny))]
#[test]
fn one_off_keys_do_not_enlarge_a_sparse_capacity() {
    let table = builder().capacity(100 * SLOTS * 3 / 4).build().unwrap();
    use_once(&table, 0..1_000 * HALF);
    assert_eq!(pages(&table), SPARSE_PAGES);
}

#[test]
fn one_off_keys_take_no_more_pages_than_in_a_small_table() {
    let [sparse, small] = [builder(), builder().small()].map(|builder| {
        let table = builder.build().unwrap();
        use_once(&table, 0..200 * SLOTS as u64);
        pages(&table)
    });
    assert_eq!(sparse, small);
}

/// Tiny pages overflow by chance.
#[cfg(not(leasehold_tiny))]
#[test]
fn splitting_at_half_evicts_no_key() {
    // These keys need more sparse pages than a table grows to for one-off keys, but they fit into that many full ones.
    let keys = 64 * HALF * 13 / 16;
    let table = builder().build().unwrap();
    use_once(&table, 0..keys);
    assert_eq!(table.resource_count() as u64, keys);
}

#[test]
fn a_page_of_stale_keys_is_not_replaced_before_it_is_full() {
    let table = builder().retention(Duration::from_secs(1)).build().unwrap();
    use_once(&table, 0..HALF);
    table.clock().advance(TERM);
    use_once(&table, HALF..SLOTS as u64);
    assert_eq!((pages(&table), table.stats().evictions), (1, 0));
}

/// Requests keys from a full table, and returns how many pages those requests scan or replace.
fn steps_to_reject(table: &Table, keys: Range<u64>) -> usize {
    steps_of(|| {
        for key in keys {
            let outcome = table.try_acquire(&key, HolderId::new(1).unwrap(), TERM);
            assert!(matches!(outcome, Err(TryAcquireError::Full { .. })), "{outcome:?}");
        }
    })
}

/// Tiny pages split by chance.
#[cfg(not(leasehold_tiny))]
#[test]
fn a_full_table_scans_no_more_pages_than_a_small_one() {
    for limit in [2_400, 4_800, 2 * SPARSE_PAGES * SLOTS] {
        let [default, small] = [builder(), builder().small()].map(|builder| {
            let table = builder.max_capacity(limit).build().unwrap();
            let limit = limit as u64;
            hold(&table, 0..limit);
            steps_to_reject(&table, limit..limit + 1)
        });
        // The tables have different seeds. Half-full pages would take twice the steps.
        assert!(default <= small * 5 / 4, "{default} and {small} steps at a limit of {limit}");
    }
}

#[test]
fn a_table_with_a_high_limit_is_sparse() {
    let table = builder().max_capacity(2 * SPARSE_PAGES * SLOTS).build().unwrap();
    assert!(table.engine().shards[0].is_sparse(&table.engine().limits));
}

/// While a table evicts one-off keys, an inserter replaces a page before it is full.
#[test]
fn a_rejected_request_replaces_no_page() {
    const LIMIT: u64 = 100 * SLOTS as u64;
    const REQUESTS: u64 = 500;
    for one_off_keys in [0, 3 * LIMIT] {
        let table = builder().max_capacity(LIMIT as usize).build().unwrap();
        use_once(&table, 2 * LIMIT..2 * LIMIT + one_off_keys);
        hold(&table, 0..LIMIT);
        assert_eq!(table.engine().admission.is_evicting(), one_off_keys > 0);
        let before = (pages(&table), table.memory_bytes());
        let steps = steps_to_reject(&table, LIMIT..LIMIT + REQUESTS);
        assert_eq!((pages(&table), table.memory_bytes()), before);
        // Each request scans all pages once.
        assert_eq!(steps, REQUESTS as usize * pages(&table));
    }
}
