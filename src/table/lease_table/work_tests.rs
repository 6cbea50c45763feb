//! The work of one call does not grow with the table.

use std::time::Duration;

use crate::clock::ManualClock;
use crate::id::HolderId;
use crate::store::hasher::DefaultHashBuilder;
use crate::store::page::SLOTS;
use crate::store::steps::steps_of;
use crate::table::builder::Builder;
use crate::table::grant::Grant;
use crate::table::lease_table::LeaseTable;

type Table = LeaseTable<u64, DefaultHashBuilder, ManualClock>;

const TERM: Duration = Duration::from_secs(60);

fn builder() -> Builder<u64, DefaultHashBuilder, ManualClock> {
    LeaseTable::builder().clock(ManualClock::new()).sweep_by_hand()
}

fn hold(table: &Table, key: u64) -> Grant {
    table.try_acquire(&key, HolderId::new(1).unwrap(), TERM).unwrap().into_grant()
}

#[test]
fn a_nearly_full_table_finds_an_idle_resource_within_a_few_pages() {
    const CAPACITY: u64 = 500 * SLOTS as u64;
    const IDLE: u64 = 200;
    const GRANTS: u64 = 2_000;
    let table = builder().shards(4).max_capacity(CAPACITY as usize).build().unwrap();
    let grants = Vec::from_iter((0..CAPACITY).map(|key| hold(&table, key)));
    let mut oldest = grants.into_iter();
    let mut release = || table.release(oldest.next().unwrap()).unwrap();
    (0..IDLE).for_each(|_| release());
    let steps = steps_of(|| {
        for key in CAPACITY..CAPACITY + GRANTS {
            release();
            hold(&table, key);
        }
    });
    assert!(steps as u64 <= 15 * GRANTS, "{steps} steps for {GRANTS} grants");
}
