//! First come, first served.

use leasehold::table::{Causes, EndCause, Lost, Revoke};

use super::*;
use crate::support::ends::{received, sweep_all};

/// How the lease that is waited for ends.
const ENDS: [fn(&Table, &ManualClock, Guard<'_>); 6] = [
    |_, _, lease| lease.release().unwrap(),
    |_, _, lease| drop(lease),
    |table, _, _| _ = table.revoke(&1, Revoke::Now).unwrap(),
    |table, clock, lease| {
        std::mem::forget(lease);
        table.revoke(&1, Revoke::After(SEC)).unwrap();
        clock.advance(SEC + TICK);
        assert_eq!(sweep_all(table, 10).expired, 1);
    },
    |table, clock, lease| {
        std::mem::forget(lease);
        clock.advance(TERM + TICK);
        assert_eq!(sweep_all(table, 10).expired, 1);
    },
    // Another holder finds that it expired, and learns who has it now.
    |table, clock, lease| {
        std::mem::forget(lease);
        let next = queue(table, 1)[0];
        let waiters = queue(table, 1).len();
        clock.advance(TERM + TICK);
        let held = refusal(table.try_acquire(&1, holder(999), TERM));
        assert_eq!((held.holder, held.waiters), (Some(next), waiters - 1));
    },
];

#[test]
fn inv_35_each_end_of_a_lease_grants_it_to_the_first_who_waits() {
    for (way, end) in ENDS.into_iter().enumerate() {
        let (table, clock) = by_hand();
        let mut lease = table.try_acquire(&1, holder(100), TERM).unwrap();
        let counts: Vec<_> = (0..5).map(|_| Count::new()).collect();
        let mut waits: Vec<_> = (0..5).map(|n| table.queued(&1, holder(n + 1), TERM)).collect();
        for (wait, (_, waker)) in waits.iter_mut().zip(&counts) {
            assert!(poll_by(wait, waker).is_pending());
        }
        for n in 0..5 {
            end(&table, &clock, lease);
            // 34: one is woken, and the others wait in their order.
            let woken: Vec<u64> = counts.iter().map(|(count, _)| count.get()).collect();
            let expected: Vec<u64> = (0..5).map(|m| u64::from(m <= n)).collect();
            assert_eq!(woken, expected, "way {way}");
            assert_eq!(holder_of(&table, 1), Some(holder(n as u64 + 1)));
            let left: Vec<_> = (n as u64 + 1..5).map(|m| holder(m + 1)).collect();
            assert_eq!(queue(&table, 1), left);
            for (wait, (_, waker)) in waits.iter_mut().zip(&counts).skip(n + 1) {
                assert!(poll_by(wait, waker).is_pending());
            }
            lease = granted(&mut waits[n]);
            // 16: its term is from the grant on, however long it waited.
            assert_eq!(lease.remaining(), TERM);
            assert_eq!(lease.check(), Ok(lease.token()));
        }
        lease.release().unwrap();
        assert_eq!((table.stats().waits, table.stats().hand_overs), (5, 5));
        assert!(table.is_empty() && table.waiting().is_empty());
        assert!(table.try_acquire(&1, holder(7), TERM).is_ok());
    }
}

/// Threads and tasks in one queue.
#[test]
fn inv_35_threads_and_tasks_are_served_in_one_order() {
    let (table, _clock) = by_hand();
    let first = table.try_acquire(&1, holder(100), TERM).unwrap();
    let (tell, order) = mpsc::channel();
    std::thread::scope(|scope| {
        let mut waits = Vec::new();
        for n in 0..10_u64 {
            if n % 2 == 0 {
                let (table, tell) = (&table, tell.clone());
                scope.spawn(move || {
                    let lease = wait(table, 1, holder(n + 1), TERM);
                    tell.send(lease.holder()).unwrap();
                    lease.release().unwrap();
                });
            } else {
                let (tell, waker) = (tell.clone(), futures::On::wake(move || {}));
                let mut wait = table.queued(&1, holder(n + 1), TERM);
                assert!(poll_by(&mut wait, &waker).is_pending());
                waits.push((wait, tell));
            }
            // The next one comes after it.
            wait_for("its place in the queue", || table.waiters(&1).len() as u64 == n + 1);
        }
        first.release().unwrap();
        for (mut wait, tell) in waits {
            let me = loop {
                match poll(&mut wait) {
                    Poll::Ready(lease) => break lease.unwrap(),
                    Poll::Pending => std::thread::yield_now(),
                }
            };
            tell.send(me.holder()).unwrap();
            me.release().unwrap();
        }
    });
    drop(tell);
    let served: Vec<_> = order.iter().collect();
    assert_eq!(served, (1..=10).map(holder).collect::<Vec<_>>());
}

#[test]
fn inv_35_nobody_who_just_asks_comes_first() {
    let (table, clock) = by_hand();
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    let resource = table.resource(&1).unwrap();
    let mut wait = table.queued(&1, holder(2), TERM);
    is_pending(&mut wait);
    // Not even who holds it, in whatever way it asks.
    for asks in [1, 2, 3] {
        let held = refusal(table.try_acquire(&1, holder(asks), TERM));
        assert_eq!((held.waiters, held.token), (1, lease.token()));
        assert_eq!(held.retry_after, TERM + TICK);
        let held = refusal(table.try_acquire_owned(&1, holder(asks), TERM));
        assert_eq!((held.waiters, held.token), (1, lease.token()));
        let held = refusal(resource.try_acquire(holder(asks), TERM));
        assert_eq!((held.waiters, held.token), (1, lease.token()));
        let held = refusal(resource.try_acquire_owned(holder(asks), TERM));
        assert_eq!((held.waiters, held.token), (1, lease.token()));
    }
    assert!(lease.check().is_ok());
    assert_eq!(queue(&table, 1), [holder(2)]);
    // It may renew all the same, and waiting goes on.
    clock.advance(SEC);
    lease.renew(TERM).unwrap();
    assert_eq!(lease.remaining(), TERM);
    assert_eq!(refusal(table.try_acquire(&1, holder(3), TERM)).waiters, 1);
    drop(lease);
    assert_eq!(granted(&mut wait).holder(), holder(2));
}

/// A loop that releases and asks again at once, in the same thread, so that it would win every race.
#[test]
fn inv_35_nobody_starves_under_a_loop_of_acquisitions() {
    let (table, _clock) = by_hand();
    let mut lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    for round in 0..if cfg!(leasehold_tiny) { 300 } else { 1000 } {
        let mut wait = table.queued(&1, holder(2), TERM);
        is_pending(&mut wait);
        lease.release().unwrap();
        assert_eq!(refusal(table.try_acquire(&1, holder(1), TERM)).holder, Some(holder(2)));
        let mut again = table.queued(&1, holder(1), TERM);
        is_pending(&mut again);
        let other = granted(&mut wait);
        assert_eq!(other.remaining(), TERM, "round {round}");
        other.release().unwrap();
        lease = granted(&mut again);
    }
}

/// A holder takes its own lease over at once, whether others wait or have left.
#[test]
fn inv_35_a_holder_reacquires_its_lease_and_those_who_wait_keep_their_places() {
    let (table, _clock) = by_hand();
    let resource = table.resource(&1).unwrap();
    let mut lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    for way in 0..4 {
        let mut waits = [2, 3].map(|id| table.queued(&1, holder(id), TERM));
        waits.iter_mut().for_each(is_pending);
        if way % 2 == 0 {
            waits.into_iter().for_each(drop);
        } else {
            std::mem::forget(waits);
        }
        let queued = queue(&table, 1);
        let again = if way < 2 {
            table.reacquire(&1, holder(1), TERM)
        } else {
            resource.reacquire(holder(1), TERM)
        };
        let again = again.unwrap();
        assert!(again.token() > lease.token());
        assert!(matches!(lease.check(), Err(Lost::GrantedAgain { .. })));
        assert_eq!(queue(&table, 1), queued);
        // Another holder's lease is not taken over; and nor is one that is being revoked.
        assert_eq!(refusal(table.reacquire(&1, holder(2), TERM)).token, again.token());
        lease = again;
    }
    table.revoke(&1, Revoke::After(SEC)).unwrap();
    assert_eq!(refusal(table.reacquire(&1, holder(1), TERM)).token, lease.token());
    lease.release().unwrap();
    assert_eq!(holder_of(&table, 1), Some(holder(2)));
}

/// A request that finds an expired lease hands it to the first in line.
#[test]
fn inv_34_what_is_found_expired_goes_to_the_first_also_if_another_queues() {
    let (table, clock) = by_hand();
    std::mem::forget(table.try_acquire(&1, holder(1), TERM).unwrap());
    let mut waits = [2, 3, 4].map(|id| table.queued(&1, holder(id), TERM));
    waits[..2].iter_mut().for_each(is_pending);
    clock.advance(TERM);
    // At the deadline itself nobody has it, and nobody can.
    assert!(table.inspect(&1).is_none());
    assert_eq!(sweep_all(&table, 10).expired, 0);
    waits[..2].iter_mut().for_each(is_pending);
    clock.advance_ticks(1);
    is_pending(&mut waits[2]);
    assert_eq!(holder_of(&table, 1), Some(holder(2)));
    assert_eq!(queue(&table, 1), [holder(3), holder(4)]);
    assert_eq!((table.stats().expirations, table.stats().hand_overs), (1, 1));
    // A request that does not wait, too.
    clock.advance(TERM + TICK);
    let held = refusal(table.try_acquire(&1, holder(5), TERM));
    assert_eq!((held.holder, held.waiters), (Some(holder(3)), 1));
}

/// Each end is told, once, also of those that were handed over.
#[test]
fn hand_overs_are_told_as_what_ended_the_lease() {
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let mut ends = table.subscribe(100).unwrap();
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    let mut waits = [2, 3, 4, 5].map(|id| table.queued(&1, holder(id), TERM));
    waits.iter_mut().for_each(is_pending);
    lease.release().unwrap();
    table.revoke(&1, Revoke::Now).unwrap();
    clock.advance(TERM + TICK);
    sweep_all(&table, 10);
    clock.advance(TERM + TICK);
    refusal(table.try_acquire(&1, holder(6), TERM));
    let stats = table.stats();
    assert_eq!((stats.releases, stats.revocations, stats.expirations), (1, 1, 2));
    let ended = received(&mut ends);
    let ended: Vec<_> = ended.iter().map(|it| (it.holder, it.cause, it.held_for)).collect();
    let expected = [
        (1, EndCause::Released, Duration::ZERO),
        (2, EndCause::Revoked, Duration::ZERO),
        (3, EndCause::Expired, TERM),
        (4, EndCause::Expired, TERM),
    ];
    assert_eq!(ended, expected.map(|(id, cause, held)| (Some(holder(id)), cause, Some(held))));
}
