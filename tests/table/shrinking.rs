//! `shrink_to_fit`: what it evicts and gives back, and that every guarantee holds across it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use crate::support::table::*;
use crate::support::threads::spawn_in;
use leasehold::Key;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, EndCause, EndEvent, Grant, TryAcquireError, WeakLeaseTable};

const BURST: u64 = 1_000 * SLOTS;
/// Whether memory goes back on this system.
const RETURNS_MEMORY: bool = cfg!(any(target_os = "linux", target_os = "android"));

fn by_hand(clock: &ManualClock) -> Table {
    build(clock, |setup| setup.shards(2).sweep_by_hand())
}

fn hold(table: &Table, keys: Range<u64>) -> Vec<Grant> {
    keys.map(|key| table.try_acquire(&key, holder(1), HOUR).unwrap().into_grant()).collect()
}

/// Holds [`BURST`] keys at once, and releases all but one in 1,000. Returns those with their keys.
fn burst(table: &Table, first: u64) -> Vec<(u64, Grant)> {
    let mut grants = Vec::from_iter((first..).zip(hold(table, first..first + BURST)));
    grants.retain(|&(key, grant)| key % 1_000 == 0 || table.release(grant).is_err());
    grants
}

fn sweep(table: &Table) -> u64 {
    let swept = table.sweep(usize::MAX).unwrap();
    swept.expired + if swept.more { sweep(table) } else { 0 }
}

#[track_caller]
fn assert_shrunk(table: &Table, peak: usize) {
    let left = table.memory_bytes();
    // Tiny pages need a large directory, which never shrinks.
    let limit = if cfg!(leasehold_tiny) { peak * 7 / 8 } else { peak / 4 };
    assert!(!RETURNS_MEMORY || left < limit, "{left} of {peak} bytes");
}

#[test]
fn a_burst_goes_and_its_survivors_stay() {
    for is_swept in [false, true] {
        let clock = ManualClock::new();
        let table = by_hand(&clock);
        let guard = table.try_acquire(&u64::MAX, holder(3), HOUR).unwrap();
        let resource = table.resource(&1).unwrap();
        let survivors = burst(&table, 0);
        let unswept = table.memory_bytes();
        if is_swept {
            sweep(&table);
            assert!(table.memory_bytes() > unswept + unswept / 20, "the schedule counts");
        }
        let peak = table.memory_bytes();
        table.shrink_to_fit();
        assert_shrunk(&table, peak);
        assert_eq!(table.resource_count(), survivors.len() + 1);
        guard.renew(2 * HOUR).unwrap();
        for (key, grant) in &survivors {
            let held = refusal(table.try_acquire(key, holder(2), TERM));
            assert_eq!((held.token, held.holder), (grant.token(), Some(holder(1))));
            assert_eq!(table.inspect(key).unwrap().remaining, HOUR);
        }
        let again = resource.try_acquire(holder(2), TERM).unwrap();
        assert!(survivors.iter().all(|(_, grant)| grant.token() != again.token()));
        drop(again);
        clock.advance(HOUR);
        assert_eq!(sweep(&table), 0);
        clock.advance(TICK);
        assert_eq!(sweep(&table), survivors.len() as u64, "each is still scheduled");
    }
}

#[test]
fn tokens_rise_and_memory_stays_flat_from_burst_to_burst() {
    let table = by_hand(&ManualClock::new());
    let mut last = Vec::new();
    let mut peaks = Vec::new();
    for _ in 0..4 {
        let grants = hold(&table, 0..BURST);
        assert!(grants.iter().zip(&last).all(|(new, old): (_, &Grant)| new.token() > old.token()));
        assert!(last.iter().all(|&old| table.check(old).is_err()));
        peaks.push(table.memory_bytes());
        grants.iter().for_each(|&grant| table.release(grant).unwrap());
        table.shrink_to_fit();
        assert_shrunk(&table, peaks[0]);
        last = grants;
    }
    assert!(peaks[3] < peaks[0] + peaks[0] / 4, "{peaks:?}");
}

#[test]
fn an_explicit_retention_holds() {
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(2).retention(60 * SEC));
    let survivors = burst(&table, 0);
    let peak = table.memory_bytes();
    clock.advance(59 * SEC);
    table.shrink_to_fit();
    assert_eq!(table.resource_count(), BURST as usize);
    clock.advance(2 * SEC);
    table.shrink_to_fit();
    assert_eq!(table.resource_count(), survivors.len());
    assert_shrunk(&table, peak);
}

#[test]
fn the_default_retention_keeps_only_keys_that_were_reused() {
    let table = by_hand(&ManualClock::new());
    churn(&table, 0, 20);
    churn(&table, 10, 20);
    table.shrink_to_fit();
    assert_eq!(table.resource_count(), 10);
    assert_eq!(table.stats().evictions, 20);
}

#[test]
fn abandoned_leases_go_from_a_table_that_is_never_swept_and_are_reported_once() {
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| setup.shards(2).sweep_by_hand().events(Causes::ALL));
    let mut ends = table.subscribe(2 * BURST as usize).unwrap();
    hold(&table, 0..BURST);
    let peak = table.memory_bytes();
    clock.advance(2 * HOUR);
    table.shrink_to_fit();
    assert_shrunk(&table, peak);
    assert_eq!((table.resource_count(), table.stats().expirations), (0, BURST));
    assert_eq!(sweep(&table), 0);
    let ended = Vec::from_iter(std::iter::from_fn(|| ends.try_recv()));
    assert!(ended.iter().all(|end| end.cause == EndCause::Expired));
    assert_eq!(ended.len(), BURST as usize);
    assert_eq!(BTreeSet::from_iter(ended.iter().map(|end| end.key)).len(), ended.len());
}

#[test]
fn max_capacity_is_exact_afterwards() {
    let table: Table = build(&ManualClock::new(), |setup| setup.max_capacity(BURST as usize));
    let survivors = burst(&table, 0).len() as u64;
    table.shrink_to_fit();
    let evictions = table.stats().evictions;
    hold(&table, BURST..2 * BURST - survivors);
    assert_eq!(table.stats().evictions, evictions);
    let refused = table.try_acquire(&u64::MAX, holder(1), TERM).unwrap_err();
    assert!(matches!(refused, TryAcquireError::Full { .. }), "{refused}");
}

#[test]
fn a_capacity_stays() {
    let table: Table = build(&ManualClock::new(), |setup| setup.capacity(BURST as usize));
    let empty = table.memory_bytes();
    table.shrink_to_fit();
    assert!(table.memory_bytes() >= empty);
}

#[test]
fn an_iterator_returns_each_lease_once_wherever_the_pages_merge() {
    for before in [20, 1, 7, 33].into_iter().take(sized(1, 4)) {
        let table = by_hand(&ManualClock::new());
        let survivors = Vec::from_iter(burst(&table, 0).into_iter().map(|(key, _)| key));
        let mut walk = table.iter().map(|(key, _)| key);
        let mut seen = Vec::from_iter(walk.by_ref().take(before));
        table.shrink_to_fit();
        seen.extend(walk);
        seen.sort_unstable();
        assert_eq!(seen, survivors);
    }
}

#[test]
fn a_listener_may_shrink_its_table() {
    let clock = ManualClock::new();
    let own = Arc::new(Mutex::new(None::<WeakLeaseTable<u64, _, _>>));
    let found = own.clone();
    let shrink = move |_: &EndEvent<u64>| {
        let table = found.lock().unwrap().take();
        if let Some(table) = table {
            table.upgrade().unwrap().shrink_to_fit();
        }
    };
    let causes = Causes::ALL.without(EndCause::Released);
    let table: Table = build(&clock, |setup| setup.sweep_by_hand().events(causes).listener(shrink));
    *own.lock().unwrap() = Some(table.downgrade());
    let survivors = burst(&table, 0).len();
    let peak = table.memory_bytes();
    table.try_acquire(&u64::MAX, holder(1), SEC).unwrap().into_grant();
    clock.advance(2 * SEC);
    assert_eq!(sweep(&table), 1);
    assert_eq!(table.resource_count(), survivors + 1);
    table.shrink_to_fit();
    assert_shrunk(&table, peak);
    clock.advance(HOUR);
    assert_eq!(sweep(&table), survivors as u64);
}

/// Two threads have bursts on the same keys, beside two shrinkers, a sweep and a walk.
fn bursts_beside_shrinkers<K: Key>(key: fn(u64) -> K) {
    const KEYS: u64 = 60 * SLOTS;
    const LASTING: usize = 50;
    let clock = ManualClock::new();
    let table: Table<K> = build(&clock, |setup| setup.shards(2).sweep_by_hand());
    let lasting =
        (KEYS..).take(LASTING).map(|n| table.try_acquire(&key(n), holder(7), HOUR).unwrap());
    let lasting = Vec::from_iter(lasting);
    // For each key, its latest token, and whether it is held.
    let ledger = Vec::from_iter((0..KEYS).map(|_| (AtomicU64::new(0), AtomicBool::new(false))));
    let is_over = AtomicBool::new(false);
    let work = |who: u64| {
        for _ in 0..rounds(8, 400) {
            let mut held = Vec::new();
            for (number, (latest, is_held)) in (0..).zip(&ledger) {
                let Ok(lease) = table.try_acquire(&key(number), holder(who), HOUR) else {
                    continue;
                };
                assert!(!is_held.swap(true, SeqCst), "two holders of {number}");
                assert!(latest.swap(lease.token().get(), SeqCst) < lease.token().get());
                held.push((lease, is_held));
            }
            for (lease, is_held) in held {
                lease.renew(2 * HOUR).unwrap();
                is_held.store(false, SeqCst);
                lease.release().unwrap();
            }
            table.shrink_to_fit();
        }
    };
    std::thread::scope(|scope| {
        spawn_in(scope, || {
            while !is_over.load(SeqCst) {
                table.shrink_to_fit();
                _ = table.sweep(16);
                let leases = table.iter().filter(|(_, lease)| lease.holder == Some(holder(7)));
                assert_eq!(leases.count(), LASTING);
            }
        });
        let workers = [spawn_in(scope, || work(1)), spawn_in(scope, || work(2))];
        let results = workers.map(|worker| worker.join());
        is_over.store(true, SeqCst);
        assert!(results.iter().all(Result::is_ok));
    });
    assert!(lasting.iter().all(|lease| lease.check().is_ok()));
    clock.advance(HOUR + TICK);
    while table.sweep(usize::MAX).unwrap().more {}
    assert_eq!(table.stats().expirations, LASTING as u64);
}

#[test]
fn leases_exclude_each_other_beside_shrinkers() {
    bursts_beside_shrinkers(|number| number);
    bursts_beside_shrinkers(|number| number.to_string());
}

/// A sweep and a merge can both find a lease expired, and a release can meet the merge that moves its entry.
#[test]
fn each_end_is_reported_once_beside_a_shrinker() {
    const KEYS: u64 = 60 * SLOTS;
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| setup.shards(2).sweep_by_hand().events(Causes::ALL));
    let mut ends = table.subscribe(2 * KEYS as usize).unwrap();
    for round in 0..rounds(8, 400) as u64 {
        let keys = round * KEYS..(round + 1) * KEYS;
        let grants = hold(&table, keys.clone());
        std::thread::scope(|scope| {
            spawn_in(scope, || (0..3).for_each(|_| table.shrink_to_fit()));
            for (key, grant) in keys.clone().zip(grants) {
                if key % 10 != 0 {
                    table.release(grant).unwrap();
                }
            }
            clock.advance(2 * HOUR);
            // The shrinker counts as a sweep while it trims the schedule.
            while table.sweep(usize::MAX).map_or(true, |swept| swept.more) {
                std::thread::yield_now();
            }
        });
        sweep(&table);

        let ended = std::iter::from_fn(|| ends.try_recv());
        let mut ended = Vec::from_iter(ended.map(|end| (end.key, end.cause)));
        ended.sort_by_key(|(key, _)| *key);
        let cause = |key| if key % 10 == 0 { EndCause::Expired } else { EndCause::Released };
        assert!(ended.into_iter().eq(keys.map(|key| (key, cause(key)))));
    }
}
