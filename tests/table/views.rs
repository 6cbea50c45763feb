//! What a table shows about itself, and handles of resources.
//!
//! - Iteration and `len` while other threads insert: a lease that is live all the time is seen exactly once.
//! - Statistics are exact when the threads have ended.
//! - A `Resource` stays usable when its page is replaced, when it is evicted, and when its stamps are used up (11).
//! - Labels, and what `Debug` prints.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::support::table::*;
use crate::support::threads::spawn_in;
use leasehold::clock::ManualClock;
use leasehold::table::{Status, TryAcquireError};

#[test]
fn iteration_shows_the_live_leases() {
    let (table, clock) = table();
    let mut kept = Vec::new();
    for key in 0..1000 {
        let lease = table.try_acquire_owned(&key, holder(1 + key), TERM).unwrap();
        if key % 3 == 0 {
            kept.push(lease);
        }
    }
    let mut seen = Vec::new();
    for (key, info) in table.iter() {
        let token = kept[key as usize / 3].token();
        assert_eq!((info.holder, info.token), (Some(holder(1 + key)), token));
        assert_eq!((info.remaining, info.closing), (TERM, false));
        assert_eq!(table.inspect(&key), Some(info));
        seen.push(key);
    }
    seen.sort_unstable();
    assert!(seen.into_iter().eq((0..1000).step_by(3)), "each key once");
    assert_eq!(table.len(), kept.len());
    assert_eq!((&table).into_iter().count(), kept.len());
    clock.advance(TERM);
    assert_eq!((table.len(), table.iter().count(), table.is_empty()), (0, 0, true));
    assert!(table.resource_count() >= kept.len(), "expired, not forgotten");
}

/// Inserts, releases and inserts again until `stop` is set.
fn disturb(table: &Table, first: u64, stop: &AtomicBool) {
    let mut round = 0;
    while !stop.load(Relaxed) {
        churn(table, first + round * SLOTS, SLOTS);
        round += 1;
    }
}

#[test]
fn iteration_sees_each_lasting_lease_once_while_others_insert() {
    let n = 50 * SLOTS;
    let (table, _clock) = table();
    for key in 0..n {
        std::mem::forget(table.try_acquire(&key, holder(1), TERM).unwrap());
    }
    let stop = AtomicBool::new(false);
    std::thread::scope(|s| {
        for first in [1_000_000_000, 2_000_000_000] {
            let (table, stop) = (&table, &stop);
            spawn_in(s, move || disturb(table, first, stop));
        }
        for _ in 0..20 {
            let mut lasting: Vec<u64> =
                table.iter().map(|(key, _)| key).filter(|&key| key < n).collect();
            lasting.sort_unstable();
            assert!(lasting.iter().copied().eq(0..n), "{} of {n}", lasting.len());
            assert!(table.len() as u64 >= n && table.resource_count() as u64 >= n);
        }
        stop.store(true, Relaxed);
    });
    assert_eq!(table.len() as u64, n);
}

#[test]
fn an_iterator_survives_its_table() {
    let (table, _clock) = table();
    for key in 0..3 * SLOTS {
        std::mem::forget(table.try_acquire(&key, holder(1), TERM).unwrap());
    }
    let mut iter = table.iter();
    assert!(iter.next().is_some());
    drop(table);
    assert_eq!(iter.count() as u64, 3 * SLOTS - 1);
}

/// Does the operations of one worker, and returns how often each kind was done.
fn work(table: &Table, worker: u64) -> [u64; 5] {
    let mut rng = Rng::with_seed(worker);
    let [mut grants, mut refusals, mut renewals, mut releases, mut stale] = [0; 5];
    for _ in 0..5000 {
        match table.try_acquire(&rng.u64(..20), holder(1 + worker), HOUR) {
            Ok(lease) => {
                grants += 1;
                if rng.one_in(2) {
                    renewals += u64::from(lease.renew(HOUR).is_ok());
                }
                if rng.one_in(50) {
                    std::mem::forget(lease);
                } else {
                    let grant = lease.into_grant();
                    releases += u64::from(table.release(grant).is_ok());
                    stale += u64::from(table.release(grant).is_err());
                }
            }
            Err(TryAcquireError::Held(_)) => refusals += 1,
            Err(other) => panic!("{other}"),
        }
    }
    [grants, refusals, renewals, releases, stale]
}

#[test]
fn statistics_are_exact_once_the_threads_are_joined() {
    let (table, _clock) = table();
    let mut sums = [0; 5];
    // More threads, one after another, than there are sets of counters, in turns of four.
    for turn in 0..8 {
        let counts: Vec<[u64; 5]> = std::thread::scope(|s| {
            let table = &table;
            let spawn = |worker| spawn_in(s, move || work(table, worker));
            let workers: Vec<_> = (4 * turn..4 * turn + 4).map(spawn).collect();
            workers.into_iter().map(|worker| worker.join().unwrap()).collect()
        });
        for count in counts {
            sums.iter_mut().zip(count).for_each(|(sum, n)| *sum += n);
        }
    }
    let stats = table.stats();
    let counted = [stats.grants, stats.refusals, stats.renewals, stats.releases, stats.stale];
    assert_eq!(counted, sums);
    let ended = stats.releases + stats.takeovers;
    assert_eq!(stats.grants, ended + table.len() as u64);
    assert_eq!((stats.expirations, stats.revocations), (0, 0));
}

#[test]
fn more_threads_than_have_counters_are_counted_too() {
    let (table, _clock) = table();
    let barrier = std::sync::Barrier::new(300);
    std::thread::scope(|s| {
        for worker in 0..300 {
            let (table, barrier) = (&table, &barrier);
            spawn_in(s, move || {
                // All at once, so that no thread's number is free again for another.
                barrier.wait();
                churn(table, 10 * worker, 10);
                barrier.wait();
            });
        }
    });
    assert_eq!((table.stats().grants, table.stats().releases), (3000, 3000));
}

#[test]
fn inv_11_a_resource_goes_on_over_replacement_and_eviction() {
    let (table, clock) = table();
    let resource = table.resource(&7).unwrap();
    let clone = resource.clone();
    let mut newest = None;
    for round in 0..200 {
        let through = if round % 2 == 0 { &resource } else { &clone };
        let lease = through.try_acquire(holder(1), TERM).unwrap();
        assert!(Some(lease.token()) > newest);
        newest = Some(lease.token());
        assert_eq!(lease.key(), Some(7));
        assert_eq!(refusal(table.try_acquire(&7, holder(2), TERM)).token, lease.token());
        assert_eq!(refusal(clone.try_acquire(holder(2), TERM)).token, lease.token());
        match round % 4 {
            // Replaced while it is held; evicted afterwards; moved to another slot.
            0 => replace_pages(&table, &clock, 1000 * (round + 1)),
            1 => {
                lease.release().unwrap();
                replace_pages(&table, &clock, 1000 * (round + 1));
            }
            2 => {
                for _ in 0..STAMP_MAX.min(100) {
                    drop(resource.try_acquire(holder(1), TERM));
                }
            }
            _ => {}
        }
    }
    assert!(table.stats().evictions > 0);
    assert_eq!((resource.key(), clone.key()), (&7, &7));
}

#[test]
fn two_resources_of_one_key_are_one_resource() {
    let (table, _clock) = table();
    let (one, two) = (table.resource(&1).unwrap(), table.resource(&1).unwrap());
    assert_eq!(table.resource_count(), 1);
    let lease = one.try_acquire(holder(1), TERM).unwrap();
    assert_eq!(refusal(two.try_acquire(holder(2), TERM)).holder, Some(holder(1)));
    assert_eq!(two.inspect().unwrap().token, lease.token());
    two.revoke(leasehold::table::Revoke::Now).unwrap();
    assert!(lease.check().is_err());
}

#[test]
fn borrowed_keys_name_the_same_resource() {
    let (table, _clock) = table::<String>();
    let lease = table.try_acquire("a", holder(1), TERM).unwrap();
    refusal(table.try_acquire(&"a".to_owned(), holder(2), TERM));
    assert_eq!(table.inspect("a"), table.inspect(&"a".to_owned()));
    assert_eq!(lease.key().as_deref(), Some("a"));
    assert_eq!(table.resource("a").unwrap().key(), "a");
    assert!(table.revoke("a", leasehold::table::Revoke::Now).is_ok());
}

#[test]
fn debug_prints_decoded_state() {
    let (table, _clock) = table();
    let resource = table.resource(&5).unwrap();
    let lease = resource.try_acquire(holder(3), TERM).unwrap();
    let owned = table.try_acquire_owned(&6, holder(4), TERM).unwrap();
    let token = format!("{:?}", lease.token());
    for (printed, parts) in [
        (format!("{lease:?}"), ["LeaseGuard {", "HolderId(3)", "10s", &token]),
        (format!("{owned:?}"), ["LeaseGuard {", "HolderId(4)", "Held", "Token("]),
        (format!("{resource:?}"), ["Resource {", "key: 5", "10s", &token]),
        (format!("{table:?}"), ["LeaseTable {", "shards: 1", "grants: 2", "id: "]),
        (format!("{:?}", owned.into_grant()), ["Grant {", "HolderId(4)", "Token(", "TableId("]),
    ] {
        assert!(parts.iter().all(|part| printed.contains(part)), "{printed}");
    }
    assert_eq!(lease.status(), Status::Held { remaining: TERM });
    assert!(format!("{:?}", ManualClock::new()).contains("3600000000"));
}
