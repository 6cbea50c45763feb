//! What a table is built from, and what it refuses when it is full.
//!
//! - Every setting out of range has its error, and no other setting is blamed.
//! - `max_capacity` is exact: that many resources held, one more is `Full`; idle and expired ones make room (15: held
//!   ones never do).
//! - 12, 42: keys with equal hashes end in `Crowded`, in no loop, with bounded memory.
//! - 17: what is refused left nothing behind.
//! - 21: settings at and beyond their limits.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::support::table::*;
use crate::support::threads::spawn_in;
use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::{
    BuildError, Builder, LeaseTable, Lost, ResourceError, Sweeper, TryAcquireError,
};

type Build = fn(Setup<u64>) -> Setup<u64>;

#[test]
fn inv_21_every_setting_out_of_range_has_its_error() {
    let max = RETENTION_MAX;
    let cases: [(Build, BuildError); 11] = [
        (|s| s.shards(0), BuildError::Shards { shards: 0 }),
        (|s| s.shards(3), BuildError::Shards { shards: 3 }),
        (|s| s.shards(8192), BuildError::Shards { shards: 8192 }),
        (
            |s| s.capacity((1 << 36) + 1),
            BuildError::CapacityTooLarge { capacity: (1 << 36) + 1, max: 1 << 36 },
        ),
        (
            |s| s.capacity(10).max_capacity(9),
            BuildError::CapacityAboveMax { capacity: 10, max_capacity: 9 },
        ),
        (|s| s.max_capacity(0), BuildError::MaxCapacityZero),
        (|s| s.max_term(Duration::from_nanos(999)), BuildError::MaxTermZero),
        (
            |s| s.max_term(TERM_MAX + NANO),
            BuildError::MaxTermTooLong { requested: TERM_MAX + NANO, max: TERM_MAX },
        ),
        (
            |s| s.max_term(Duration::MAX),
            BuildError::MaxTermTooLong { requested: Duration::MAX, max: TERM_MAX },
        ),
        (
            |s| s.retention(Duration::MAX),
            BuildError::RetentionTooLong { requested: Duration::MAX, max: RETENTION_MAX },
        ),
        (|s| s.sweeper(Sweeper::new().name("a\0b")), BuildError::SweeperName),
    ];
    for (set, expected) in cases {
        let setup = set(LeaseTable::builder().clock(ManualClock::new()));
        assert_eq!(setup.build().err(), Some(expected));
        assert!(expected.to_string().len() > 20, "the error says what to do");
    }
    let above = LeaseTable::<u64>::builder().clock(ManualClock::new()).retention(max + NANO);
    let too_long = BuildError::RetentionTooLong { requested: max + NANO, max };
    assert_eq!(above.build().err(), Some(too_long));
}

#[test]
fn inv_21_settings_at_their_limits_work() {
    let settings: [Build; 9] = [
        |s| s.shards(1),
        |s| s.shards(4096),
        |s| s.shards(1).capacity(10_000),
        |s| s.capacity(1).max_capacity(1),
        |s| s.max_term(TERM_MAX),
        |s| s.max_term(TICK),
        |s| s.retention(Duration::ZERO),
        |s| s.retention(RETENTION_MAX).max_term(TERM_MAX),
        |s| s.sweeper(Sweeper::new().interval(HOUR)),
    ];
    for (n, set) in settings.into_iter().enumerate() {
        let clock = ManualClock::new();
        let table = build(&clock, set);
        let term = if n == 5 { TICK } else { SEC };
        for key in 0..3 * SLOTS {
            let lease = table.try_acquire(&key, holder(1), term).unwrap();
            assert_eq!(lease.remaining(), term, "setting {n}");
            clock.advance(term);
            assert_eq!(lease.check(), Err(Lost::Expired), "setting {n}");
        }
    }
}

/// A clock with ticks of some nanoseconds.
#[derive(Clone)]
struct Ticks(ManualClock, u64);

impl Clock for Ticks {
    fn now(&self) -> u64 {
        self.0.now()
    }

    fn rate(&self) -> TickRate {
        TickRate::from_nanos(self.1).unwrap()
    }
}

/// 2^41 ticks fit a word. The longest term is shorter, so that it is the same with every clock that has usual ticks.
#[test]
fn inv_21_the_longest_term_is_the_same_with_all_usual_clocks() {
    let clock = ManualClock::new();
    for (nanos, max) in [
        (1, Duration::from_nanos(1 << 41)),
        (500, Duration::from_nanos(500 << 41)),
        (551, TERM_MAX),
        (1_100, TERM_MAX),
        (1_000_000_000, TERM_MAX),
    ] {
        let builder = on_clock(Ticks(clock.clone(), nanos));
        let requested = max + NANO;
        let refused = builder.clone().max_term(requested).build();
        assert_eq!(refused.err(), Some(BuildError::MaxTermTooLong { requested, max }));
        let table = builder.build().unwrap();
        let lease = table.try_acquire(&1, holder(1), max).unwrap();
        assert!(max - lease.remaining() < Duration::from_nanos(nanos), "whole ticks");
        let refused = table.try_acquire(&2, holder(1), requested);
        assert_eq!(refused.err(), Some(TryAcquireError::TermTooLong { requested, max }));
    }
}

#[test]
fn inv_21_a_term_of_less_than_a_tick_is_refused() {
    let seconds = || Ticks(ManualClock::new(), 1_000_000_000);
    let table = on_clock(seconds()).build().unwrap();
    let short = Duration::from_millis(999);
    let refused = table.try_acquire(&1, holder(1), short);
    assert_eq!(refused.err(), Some(TryAcquireError::TermZero));
    let refused = on_clock(seconds()).max_term(short).build();
    assert_eq!(refused.err(), Some(BuildError::MaxTermZero));
}

/// Otherwise a loop that sleeps for this long would spin while the last lease of a closed table is held.
#[test]
fn the_next_sweep_is_at_least_a_tick_away() {
    let clock = Ticks(ManualClock::new(), 10_000_000);
    let table = on_clock(clock).sweep_by_hand().build().unwrap();
    let _ends = table.subscribe(1).unwrap();
    let _lease = table.try_acquire(&1, holder(1), SEC).unwrap();
    table.close();
    assert!(table.sweep(100).unwrap().next_in.unwrap() >= Duration::from_millis(10));
}

/// A clock that gives another rate at each call but the first.
struct Fickle(AtomicU64);

impl Clock for Fickle {
    fn now(&self) -> u64 {
        1 << 40
    }

    fn rate(&self) -> TickRate {
        let first = self.0.fetch_add(1, Ordering::Relaxed) == 0;
        TickRate::from_nanos(if first { 1_000_000 } else { 1 }).unwrap()
    }
}

/// With one rate for a limit and another for the setting, a page may have no room for a lease, and `build` then
/// allocates without end.
#[test]
fn a_table_is_built_by_the_clocks_first_rate_alone() {
    let clock = Arc::new(Fickle(AtomicU64::new(0)));
    let table = on_clock(clock.clone()).max_term(HOUR).build().unwrap();
    assert_eq!(clock.0.load(Ordering::Relaxed), 1);
    let lease = table.try_acquire(&1, holder(1), SEC).unwrap();
    assert_eq!(lease.remaining(), SEC);
}

fn bounded(max_capacity: usize) -> (Table, ManualClock) {
    let clock = ManualClock::new();
    (build(&clock, |setup| setup.max_capacity(max_capacity)), clock)
}

#[test]
fn max_capacity_is_exact() {
    for max_capacity in [1, 2, 63, 64, 65, 500] {
        let (table, _clock) = bounded(max_capacity);
        let n = max_capacity as u64;
        let held: Vec<_> =
            (0..n).map(|key| table.try_acquire(&key, holder(1), TERM).unwrap()).collect();
        let full = Some(TryAcquireError::Full { max_capacity });
        for key in n..n + 3 {
            assert_eq!(table.try_acquire(&key, holder(2), TERM).err(), full);
            assert_eq!(table.resource(&key).err(), Some(ResourceError::Full { max_capacity }));
        }
        // Known ones are not refused for room, and nothing was evicted for those that were.
        refusal(table.try_acquire(&0, holder(2), TERM));
        assert_eq!((table.len(), table.resource_count()), (max_capacity, max_capacity));
        assert!(held.iter().all(|lease| lease.check().is_ok()));
        assert_eq!(table.stats().evictions, 0);
    }
}

#[test]
fn idle_resources_make_room_at_once() {
    let (table, _clock) = bounded(100);
    let mut held: Vec<_> =
        (0..100).map(|key| table.try_acquire(&key, holder(1), TERM).unwrap()).collect();
    for key in 100..1100 {
        assert!(table.try_acquire(&key, holder(1), TERM).is_err());
        held.swap_remove(key as usize % 100).release().unwrap();
        held.push(table.try_acquire(&key, holder(1), TERM).unwrap());
        assert_eq!(table.len(), 100);
    }
    assert!(held.iter().all(|lease| lease.check().is_ok()), "none of those held was evicted");
}

/// A bounded table whose holders all crashed is not full for ever.
#[test]
fn inv_23_expired_resources_make_room_at_once() {
    for late in [TICK, 5 * SEC, DAY, 100 * DAY] {
        let (table, clock) = bounded(3);
        let crashed: Vec<_> =
            (0..3).map(|key| table.try_acquire_owned(&key, holder(1), TERM).unwrap()).collect();
        clock.advance(TERM);
        let full = TryAcquireError::Full { max_capacity: 3 };
        assert_eq!(table.try_acquire(&3, holder(2), TERM).err(), Some(full), "at the deadline");
        clock.advance(late);
        for key in 3..6 {
            std::mem::forget(table.try_acquire(&key, holder(2), TERM).unwrap());
        }
        assert_eq!(table.try_acquire(&6, holder(2), TERM).err(), Some(full));
        assert_eq!((table.stats().expirations, table.len()), (3, 3));
        for lease in crashed {
            assert!(lease.check().is_err());
            assert!(lease.release().is_err());
        }
        assert_eq!(table.len(), 3);
    }
}

#[test]
fn inv_15_making_room_takes_nothing_that_is_held_or_closing() {
    let (table, clock) = bounded(4);
    let held = table.try_acquire(&0, holder(1), DAY).unwrap();
    let closing = table.try_acquire(&1, holder(1), DAY).unwrap();
    table.revoke(&1, leasehold::table::Revoke::After(HOUR)).unwrap();
    let at_deadline = table.try_acquire_owned(&2, holder(1), TERM).unwrap();
    clock.advance(TERM);
    for key in 10..1000 {
        table.try_acquire(&key, holder(2), TICK).unwrap().release().unwrap();
        assert_eq!(table.resource_count(), 4);
    }
    assert!(held.check().is_ok() && closing.check().is_ok());
    refusal(table.try_acquire(&2, holder(3), TERM));
    assert_eq!(at_deadline.check(), Err(Lost::Expired));
}

#[test]
fn a_hot_resource_leaves_room_for_others_whatever_it_used_up() {
    let (table, _clock) = bounded(2);
    let _held = table.try_acquire(&0, holder(1), TERM).unwrap();
    wear_out(&table, &1, 4);
    for _ in 0..8 {
        table.try_acquire(&1, holder(1), TERM).unwrap().release().unwrap();
    }
    // The dead slot of key 1 is no resource.
    assert_eq!(table.resource_count(), 2);
    assert!(table.try_acquire(&2, holder(1), TERM).is_ok());
}

#[test]
fn max_capacity_holds_among_threads() {
    let (table, _clock) = bounded(50);
    let granted: usize = std::thread::scope(|s| {
        let worker = |first: u64| {
            let table = &table;
            spawn_in(s, move || {
                let acquire = |key| table.try_acquire(&key, holder(1), TERM).map(std::mem::forget);
                let outcomes = (first..first + 40).map(acquire);
                outcomes.filter(Result::is_ok).count()
            })
        };
        let workers = [0, 1000, 2000, 3000].map(worker);
        workers.into_iter().map(|worker| worker.join().unwrap()).sum()
    });
    assert_eq!((granted, table.len(), table.resource_count()), (50, 50, 50));
}

fn with_one_hash(clock: &ManualClock) -> AnyTable {
    build_fixed(clock, |setup| setup.shards(1).hasher(AnyHash::new(|_| 42)))
}

#[test]
fn keys_with_one_hash_are_crowded_and_cost_little() {
    crate::support::own_process!();
    let clock = ManualClock::new();
    let table = with_one_hash(&clock);
    let held: Vec<_> =
        (0..SLOTS).map(|key| table.try_acquire(&key, holder(1), TERM).unwrap()).collect();
    for key in SLOTS..2_000 {
        let refused = table.try_acquire(&key, holder(1), TERM).err();
        assert_eq!(refused, Some(TryAcquireError::Crowded));
    }
    assert!(table.memory_bytes() < 200_000, "{} bytes", table.memory_bytes());
    assert!(held.iter().all(|lease| lease.check().is_ok()));
    assert_eq!(table.resource_count() as u64, SLOTS);
    drop(held);
    clock.advance(DAY);
    let lease = table.try_acquire(&10_000, holder(1), TERM);
    assert!(lease.is_ok(), "what is idle for long makes room");
}

#[test]
fn keys_with_one_hash_still_exclude_each_other() {
    let clock = ManualClock::new();
    let table = with_one_hash(&clock);
    let mut newest = [None; 4];
    for round in 0..4 * STAMP_MAX.min(5_000) {
        let key = round % 4;
        let lease = table.try_acquire(&key, holder(1), TERM).unwrap();
        assert!(Some(lease.token()) > newest[key as usize]);
        newest[key as usize] = Some(lease.token());
        assert_eq!(refusal(table.try_acquire(&key, holder(2), TERM)).token, lease.token());
        assert_eq!(lease.key(), Some(key));
    }
}

/// A table lists its keys by their hashes. In that order they must not pile up in one page of another table.
#[test]
fn keys_in_the_order_of_another_table_are_not_crowded() {
    // The pages are then narrower than a small table can split its own.
    const KEYS: u64 = SLOTS << 11;
    fn copy<S: BuildHasher + Clone + Send + Sync + 'static>(
        builder: Builder<u64, S, impl Clock + Clone>,
    ) {
        let [old, new] = [(); 2].map(|()| builder.clone().shards(1).build().unwrap());
        for key in 0..KEYS {
            std::mem::forget(old.try_acquire(&key, holder(1), TERM).unwrap());
        }
        for (key, _) in old.iter().take(100 * SLOTS as usize) {
            std::mem::forget(new.try_acquire(&key, holder(1), TERM).unwrap());
        }
    }
    copy(on_clock(ManualClock::new()).hasher(AnyHash::new(|key| key)));
    // The clones of a builder share the seed of its default hasher.
    copy(LeaseTable::builder().clock(ManualClock::new()));
}
