//! A table on a manual clock, and the sizes of this build.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use leasehold::Key;
use leasehold::clock::{Clock, ManualClock};
use leasehold::table::{Builder, DefaultHashBuilder, Held, HolderId, LeaseTable, TryAcquireError};

pub use fastrand::Rng;

pub use super::erased::{AnyHash, AnyTable, on_clock};
pub use super::owned::{OwnedLease, Owning, OwningResource};
pub use super::schedules::{Draw, for_seeds, full, repeats, rounds, sized};

pub type Table<K = u64> = LeaseTable<K, DefaultHashBuilder, ManualClock>;
pub type Setup<K> = Builder<K, DefaultHashBuilder, ManualClock>;

pub type AnyClock = Arc<dyn Clock>;
pub type AnySetup = Builder<u64, AnyHash, AnyClock>;

pub const NANO: Duration = Duration::from_nanos(1);
/// One tick of the manual clock.
pub const TICK: Duration = Duration::from_micros(1);
pub const SEC: Duration = Duration::from_secs(1);
pub const HOUR: Duration = Duration::from_secs(3600);
pub const DAY: Duration = Duration::from_secs(86_400);
/// A term for tests in which any term would do.
pub const TERM: Duration = Duration::from_secs(10);
/// The longest term.
pub const TERM_MAX: Duration = Duration::from_secs(13 * 86_400);
/// The longest retention.
pub const RETENTION_MAX: Duration = Duration::from_secs(3 * 86_400);

/// The number of slots of a page.
pub const SLOTS: u64 = if cfg!(leasehold_tiny) { 6 } else { 48 };
/// The last stamp of a slot.
pub const STAMP_MAX: u64 = if cfg!(leasehold_tiny) { 7 } else { (1 << 12) - 1 };
/// The bits of a token below its incarnation.
pub const STAMP_BITS: u32 = 13;

pub fn holder(number: u64) -> HolderId {
    HolderId::new(number).expect("tests use small numbers")
}

/// Builds a table on that clock. `set` changes the default settings.
pub fn build<K: Key>(clock: &ManualClock, set: impl FnOnce(Setup<K>) -> Setup<K>) -> Table<K> {
    set(LeaseTable::builder().clock(clock.clone())).build().expect("the settings are valid")
}

/// Does the same as [`build`], with the type that all tables with a custom hash or clock share.
pub fn build_fixed(clock: &ManualClock, set: impl FnOnce(AnySetup) -> AnySetup) -> AnyTable {
    set(on_clock(clock.clone())).build().expect("the settings are valid")
}

/// Returns a table with one shard, whose pages soon fill and split, and its clock.
pub fn table<K: Key>() -> (Table<K>, ManualClock) {
    let clock = ManualClock::new();
    (build(&clock, |setup| setup.shards(1)), clock)
}

/// Returns the lease that refused a request.
#[track_caller]
pub fn refusal<T>(outcome: Result<T, TryAcquireError>) -> Held {
    match outcome {
        Err(TryAcquireError::Held(held)) => held,
        Err(other) => panic!("refused for another reason: {other}"),
        Ok(_) => panic!("granted"),
    }
}

/// Acquires and releases `n` new resources, from number `first` on, so that pages fill, split and are replaced.
pub fn churn<S: BuildHasher, C: Clock>(table: &LeaseTable<u64, S, C>, first: u64, n: u64) {
    for key in first..first + n {
        let lease = table.try_acquire(&key, holder(9999), TERM).expect("a new resource is free");
        lease.release().expect("just granted");
    }
}

/// Replaces every page at least once: advances by the retention, and fills the pages with new resources.
pub fn replace_pages<S: BuildHasher, C: Clock>(
    table: &LeaseTable<u64, S, C>,
    clock: &ManualClock,
    first: u64,
) {
    clock.advance(11 * SEC);
    churn(table, first, 4 * SLOTS);
}

/// Acquires and releases a free resource, and skips stamps until its slot has at most `left` grants left.
pub fn wear_out<K: Key>(table: &Table<K>, key: &K, left: u64) {
    // The first grant may be the last one of its slot.
    let is_worn = (0..2).any(|_| {
        table.try_acquire(key, holder(9999), TICK).expect("it is free").release().unwrap();
        table.skip_stamps(key, left)
    });
    assert!(is_worn, "its stamps were not skipped");
}

/// Returns a lease of holder 1 on a free resource, with the last stamp of its slot.
pub fn last_of_its_slot<K: Key>(
    table: &Table<K>,
    key: &K,
) -> OwnedLease<K, DefaultHashBuilder, ManualClock> {
    wear_out(table, key, 1);
    let lease = table.try_acquire_owned(key, holder(1), TERM).unwrap();
    assert_eq!(lease.token().get() & STAMP_MAX, STAMP_MAX);
    lease
}

/// Returns the ticks between the manual clock's start and now.
pub fn elapsed(clock: &ManualClock) -> u64 {
    clock.now() - ManualClock::START
}
