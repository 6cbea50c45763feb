//! A queue outlives the slot and the page of its resource, and leaves nothing behind.

use leasehold::table::{Causes, EndCause, TryAcquireError};

use super::*;
use crate::support::ends::{received, sweep_all};

/// Pages are replaced and split while requests wait.
#[test]
fn inv_15_pages_that_are_replaced_keep_their_queues() {
    let (table, clock) = by_hand();
    let leases: Vec<_> =
        (0..5).map(|key| table.try_acquire(&key, holder(1), HOUR).unwrap()).collect();
    let mut waits: Vec<_> = (0..20).map(|n| table.queued(&(n % 5), holder(10 + n), HOUR)).collect();
    for (n, wait) in waits.iter_mut().enumerate() {
        is_pending(wait);
        replace_pages(&table, &clock, 1000 + 1000 * n as u64);
    }
    assert!(table.stats().evictions > 0);
    for key in 0..5 {
        let expected: Vec<_> = (0..4).map(|n| holder(10 + 5 * n + key)).collect();
        assert_eq!(queue(&table, key), expected);
        assert_eq!(refusal(table.try_acquire(&key, holder(1), TERM)).waiters, 4);
    }
    drop(leases);
    for n in 0..20 {
        replace_pages(&table, &clock, 100_000 + 1000 * n as u64);
        let lease = granted(&mut waits[n]);
        assert_eq!(lease.holder(), holder(10 + n as u64));
        waits.iter_mut().skip(n + 5).step_by(5).for_each(is_pending);
        lease.release().unwrap();
    }
    assert!(table.is_empty() && table.waiting().is_empty());
}

#[test]
fn the_memory_of_waiters_is_counted() {
    const WAITERS: usize = 10_000;
    let (table, _clock) = by_hand();
    let lease = table.try_acquire(&1, holder(1), HOUR).unwrap();
    let before = table.memory_bytes();
    let mut waits: Vec<_> = (0..WAITERS).map(|_| table.queued(&1, holder(2), HOUR)).collect();
    waits.iter_mut().for_each(is_pending);
    let each = (table.memory_bytes() - before) / WAITERS;
    assert!((40..400).contains(&each), "{each} bytes for a waiter");
    drop(lease);
}

/// The queues of many resources are counted, and are freed with the last request.
#[test]
fn inv_43_queues_of_many_resources_are_counted_and_freed() {
    // A power of two, so that the lists have no room left.
    const WAITERS: u64 = 1 << 13;
    let (table, _clock) = by_hand();
    for key in 1..WAITERS {
        std::mem::forget(table.try_acquire(&key, holder(1), HOUR).unwrap());
    }
    let before = table.memory_bytes();
    let keys = (1..WAITERS).chain([1]);
    let mut waits: Vec<_> = keys.map(|key| table.queued(&key, holder(2), HOUR)).collect();
    waits.iter_mut().for_each(is_pending);
    let with = table.memory_bytes() - before;
    // A cache line for a request, one for its queue, and the entry by which that is found.
    assert!(with >= WAITERS as usize * (64 + 64 + 16), "{with} bytes");
    drop(waits);
    let left = table.memory_bytes() - before;
    assert!(left < 1000, "{left} of {with} bytes are left");
}

#[test]
fn empty_queues_do_not_accumulate_beside_a_long_wait() {
    let (table, _clock) = by_hand();
    let leases: Vec<_> =
        (0..1000).map(|key| table.try_acquire(&key, holder(1), HOUR).unwrap()).collect();
    let mut long = table.queued(&0, holder(2), HOUR);
    is_pending(&mut long);
    let before = table.memory_bytes();
    (1..1000).for_each(|key| is_pending(&mut table.queued(&key, holder(3), HOUR)));
    let grown = table.memory_bytes() - before;
    assert!(grown < 4096, "{grown} bytes");
    drop(leases);
    assert_eq!(granted(&mut long).holder(), holder(2));
}

/// An expired lease with waiters is handed over when its page is replaced, and not forgotten. It keeps its deadline,
/// however long ago that was.
#[test]
fn inv_15_an_expired_lease_with_waiters_is_not_left_behind() {
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| {
        setup.shards(1).sweep_by_hand().events(Causes::of(EndCause::Expired))
    });
    let mut ends = table.subscribe(100).unwrap();
    let mut waits: Vec<_> = (0..3).map(|key| table.queued(&key, holder(2), HOUR)).collect();
    for key in 0..3 {
        std::mem::forget(table.try_acquire(&key, holder(1), TERM).unwrap());
        is_pending(&mut waits[key as usize]);
    }
    clock.advance(HOUR);
    for round in 0..5 {
        replace_pages(&table, &clock, 1000 + 1000 * round);
    }
    sweep_all(&table, 10);
    for wait in &mut waits {
        assert_eq!(granted(wait).holder(), holder(2));
    }
    let ended = received(&mut ends);
    assert!(
        ended.len() == 3 && ended.iter().all(|ended| ended.held_for == Some(TERM)),
        "{ended:?}"
    );
}

/// A resource uses up its slot's stamps, while requests are in the queue all the time. In the tiny build it does so
/// again and again.
#[test]
fn inv_35_stamps_that_run_out_keep_the_queue() {
    let (table, _clock) = by_hand();
    let rounds = 300;
    wear_out(&table, &1, rounds / 2);
    let mut lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    let first = lease.token();
    let mut last = lease.token();
    let mut next = table.queued(&1, holder(2), TERM);
    is_pending(&mut next);
    for n in 3..rounds {
        let mut behind = table.queued(&1, holder(n), TERM);
        is_pending(&mut behind);
        lease.release().unwrap();
        lease = granted(&mut next);
        assert!(lease.holder() == holder(n - 1) && lease.token() > last, "round {n}");
        last = lease.token();
        next = behind;
    }
    assert!(last.get() >> STAMP_BITS > first.get() >> STAMP_BITS, "it is in another slot");
    assert_eq!(queue(&table, 1), [holder(rounds - 1)]);
    assert_eq!(table.stats().hand_overs, rounds - 3);
}

/// The same with many in the queue at once, so that all of them move to another slot.
#[test]
fn inv_35_all_waiters_move_to_the_new_slot_in_their_order() {
    let clock = ManualClock::new();
    // The slot that is used up takes the only room.
    let table: Table = build(&clock, |setup| setup.shards(1).sweep_by_hand().max_capacity(1));
    let waiting = if cfg!(leasehold_tiny) { 3 * STAMP_MAX } else { 10 };
    wear_out(&table, &1, 5);
    let mut lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    let mut waits: Vec<_> = (0..waiting).map(|n| table.queued(&1, holder(10 + n), TERM)).collect();
    waits.iter_mut().for_each(is_pending);
    for (n, wait) in waits.iter_mut().enumerate() {
        // The lease ends by a release, a revocation or an expiration.
        let token = lease.token();
        match n % 3 {
            0 => lease.release().unwrap(),
            1 => _ = table.revoke(&1, leasehold::table::Revoke::Now).unwrap(),
            _ => {
                std::mem::forget(lease);
                clock.advance(TERM + TICK);
                assert_eq!(sweep_all(&table, 10).expired, 1);
            }
        }
        let left: Vec<_> = (n as u64 + 1..waiting).map(|m| holder(10 + m)).collect();
        assert_eq!(queue(&table, 1), left);
        lease = granted(wait);
        assert!(lease.token() > token && lease.remaining() == TERM);
    }
}

/// A full table: a request in a queue needs no room, and resources that are held or have waiters are never evicted.
#[test]
fn inv_15_a_full_table_hands_leases_over_and_keeps_its_queues() {
    let clock = ManualClock::new();
    let capacity = 2 * SLOTS;
    let table: Table = build(&clock, |setup| {
        let setup = setup.shards(1).sweep_by_hand().max_capacity(capacity as usize);
        setup.events(Causes::of(EndCause::Expired))
    });
    let mut ends = table.subscribe(1000).unwrap();
    let mut leases: Vec<_> =
        (0..capacity).map(|key| table.try_acquire(&key, holder(1), HOUR).unwrap()).collect();
    let mut waits: Vec<_> = (0..capacity).map(|key| table.queued(&key, holder(2), TERM)).collect();
    waits.iter_mut().for_each(is_pending);
    let full = Err(TryAcquireError::Full { max_capacity: capacity as usize });
    assert_eq!(table.try_acquire(&9999, holder(1), TERM).map(drop), full);
    let mut more = table.queued(&9999, holder(1), TERM);
    assert_eq!(poll(&mut more).map_ok(drop), Poll::Ready(full));
    // Every slot changes hands more often than it has stamps, in the tiny build.
    for round in 0..10 {
        leases.clear();
        for (key, wait) in waits.iter_mut().enumerate() {
            let lease = granted(wait);
            *wait = table.queued(&(key as u64), holder(3 + round), TERM);
            is_pending(wait);
            leases.push(lease);
        }
        assert!(table.try_acquire(&9999, holder(1), TERM).is_err());
    }
    // An expired lease with waiters is not idle. A request that looks for room hands it over.
    std::mem::forget(std::mem::take(&mut leases));
    clock.advance(TERM + TICK);
    assert!(table.try_acquire(&9999, holder(1), TERM).is_err());
    assert_eq!(table.len() as u64, capacity);
    assert_eq!(table.stats().expirations, capacity);
    assert_eq!(received(&mut ends).len() as u64, capacity);
    waits.iter_mut().for_each(|wait| assert_eq!(granted(wait).remaining(), TERM));
    assert!(table.try_acquire(&9999, holder(1), TERM).is_ok());
}

/// If all waiters have left, an expired lease is idle, and its resource can be forgotten.
#[test]
fn inv_15_waiters_that_have_left_do_not_keep_their_resource() {
    let clock = ManualClock::new();
    let table: Table =
        build(&clock, |setup| setup.shards(1).sweep_by_hand().max_capacity(SLOTS as usize / 2));
    for round in 0..20 {
        for key in 0..SLOTS / 2 {
            let id = 1000 * round + key;
            std::mem::forget(table.try_acquire(&id, holder(1), TERM).unwrap());
            let mut wait = table.queued(&id, holder(2), TERM);
            is_pending(&mut wait);
        }
        clock.advance(TERM + TICK);
    }
    assert!(table.waiting().is_empty());
}

/// The lists of waiters are freed, too.
#[test]
fn inv_43_waiting_keeps_no_memory() {
    crate::support::own_process!();
    let (table, clock) = by_hand();
    let lease = table.try_acquire(&1, holder(1), TERM_MAX).unwrap();
    let empty = table.memory_bytes();
    let round = |many: u64| {
        let mut waits: Vec<_> = (0..many).map(|n| table.queued(&1, holder(2 + n), TERM)).collect();
        waits.iter_mut().for_each(is_pending);
        table.memory_bytes()
    };
    let most = round(10_000);
    assert!(most >= empty + 10_000 * 16, "{empty}, then {most}: the waiters are counted");
    let settled = table.memory_bytes();
    assert!(settled < empty + 100_000, "{empty} bytes, then {settled}");
    for _ in 0..20 {
        round(1000);
        refusal(table.resource(&1).unwrap().try_acquire(holder(9), TERM));
    }
    assert!(table.memory_bytes() <= settled, "{settled}, then {}", table.memory_bytes());
    drop(lease);
    // Many hand-overs, of distinct resources.
    for n in 0..20_000_u64 {
        let lease = table.try_acquire(&n, holder(1), HOUR).unwrap();
        let mut wait = table.queued(&n, holder(2), HOUR);
        is_pending(&mut wait);
        drop(lease);
        granted(&mut wait).release().unwrap();
        if n % 100 == 0 {
            clock.advance(SEC);
        }
    }
    // The pages take a fifth of this. Queues that were never freed would add two megabytes.
    assert!(table.memory_bytes() < 1 << 20, "{} bytes", table.memory_bytes());
}
