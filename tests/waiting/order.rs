//! First come, first served.

use leasehold::table::{Causes, EndCause, Revoke};
use leasehold::{AcquireError, Cause, Holder, Lease};

use super::*;
use crate::support::ends::{received, sweep_all};
use crate::support::{LIMIT, RECLAIMED, TERM};

fn rejection(request: Acquire<u64>) -> Option<usize> {
    match request.if_free().wait() {
        Err(AcquireError::Held { by }) => by.map(|name| name.parse().unwrap()),
        other => panic!("{other:?}"),
    }
}

type EndLease = fn(&World, &Holder<u64>, Lease<u64>);

/// How the lease that is waited for ends.
const ENDS: [EndLease; 6] = [
    |_, _, lease| lease.release().unwrap(),
    |_, _, lease| drop(lease),
    |_, holder, lease| {
        holder.end();
        std::mem::forget(lease);
    },
    |world, _, lease| {
        std::mem::forget(lease);
        drop(world.leases.revoke(1, SEC));
        world.jump(SEC + TERM / 8 + TICK);
    },
    |world, _, lease| {
        std::mem::forget(lease);
        world.jump(RECLAIMED + TICK);
    },
    // Another holder finds that it has expired, and learns who has it now.
    |world, _, lease| {
        std::mem::forget(lease);
        let next = waiters(world)[0];
        world.clock.advance(RECLAIMED + TICK);
        assert_eq!(rejection(request(world, 999)), Some(next));
    },
];

#[test]
fn inv_35_each_end_of_a_lease_grants_it_to_the_first_who_waits() {
    for (way, end) in ENDS.into_iter().enumerate() {
        on_both_tiers(|world| {
            let holders = ["0", "1", "2", "3", "4", "5"].map(|name| world.holder(name));
            let mut lease = holders[0].acquire(1).wait().unwrap();
            let mut waits: Vec<_> =
                holders[1..].iter().map(|it| (it.acquire(1), Count::new())).collect();
            for n in 0..5 {
                for (wait, (_, waker)) in &mut waits[n..] {
                    assert!(poll_by(wait, waker).is_pending());
                }
                let token = lease.token();
                end(&world, &holders[n], lease);
                // 34: one is woken, and the others wait in their order.
                let woken: Vec<_> = waits.iter().map(|(_, (count, _))| count.get()).collect();
                assert_eq!(woken, Vec::from_iter((0..5).map(|m| u64::from(m <= n))), "way {way}");
                assert_eq!(owner(&world), Some(n + 1));
                lease = granted(&mut waits[n].0);
                assert_eq!(waiters(&world), Vec::from_iter(n + 2..6));
                // 16: its term is from the grant on, however long it waited.
                assert!(lease.remaining() == LIMIT && lease.check().unwrap() > token);
            }
            lease.release().unwrap();
            let stats = world.leases.stats();
            assert_eq!((stats.waits, stats.hand_overs), (5, 5));
            assert!(is_idle(&world) && world.is_free(1));
        });
    }
}

#[test]
fn inv_35_threads_and_tasks_are_served_in_one_order() {
    on_both_tiers(|world| {
        let (first, order) = (world.acquire("100", 1), std::sync::Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            for name in 0..10 {
                let (request, order) = (request(&world, name), &order);
                spawn_in(scope, move || {
                    let lease =
                        if name % 2 == 0 { request.wait() } else { pollster::block_on(request) };
                    order.lock().unwrap().push(name);
                    lease.unwrap().release().unwrap();
                });
                wait_for("its place in the queue", || waiters(&world).len() == name + 1);
            }
            first.release().unwrap();
        });
        assert_eq!(order.into_inner().unwrap(), Vec::from_iter(0..10));
    });
}

#[test]
fn inv_35_no_request_passes_a_waiter() {
    on_both_tiers(|world| {
        let (mut lease, mut wait) = (world.acquire("1", 1), request(&world, 2));
        is_pending(&mut wait);
        // The holder may renew, and the wait goes on.
        world.jump(TERM);
        lease.renew().unwrap();
        world.jump(TERM);
        assert_eq!((rejection(request(&world, 1)), waiters(&world)), (Some(1), vec![2]));
        drop(lease);
        for name in [1, 2, 3] {
            assert_eq!(rejection(request(&world, name)), Some(2));
        }
        granted(&mut wait).release().unwrap();
    });
}

#[test]
fn inv_35_no_caller_of_the_table_passes_a_waiter() {
    let world = World::shared();
    let (table, mut wait) = (&world.table, request(&world, 2));
    let (lease, resource) =
        (table.try_acquire(&1, holder(1), TERM).unwrap(), table.resource(&1).unwrap());
    is_pending(&mut wait);
    for id in [holder(1), holder(3)] {
        for held in
            [refusal(table.try_acquire(&1, id, TERM)), refusal(resource.try_acquire(id, TERM))]
        {
            assert_eq!(
                (held.waiters, held.token, held.retry_after),
                (1, lease.token(), TERM + TICK)
            );
        }
    }
    // Only its own holder takes a lease over.
    assert_eq!(refusal(table.reacquire(&1, holder(3), TERM)).token, lease.token());
    let again = table.reacquire(&1, holder(1), TERM).unwrap();
    let last = resource.reacquire(holder(1), TERM).unwrap();
    assert!(lease.check().is_err() && again.check().is_err() && last.token() > again.token());
    is_pending(&mut wait);
    table.revoke(&1, Revoke::Now).unwrap();
    granted(&mut wait).release().unwrap();
}

/// A loop that releases and asks again at once, in the same thread, so that it would win every race.
#[test]
fn inv_35_nobody_starves_under_a_loop_of_acquisitions() {
    on_both_tiers(|world| {
        let [eager, other] = ["1", "2"].map(|name| world.holder(name));
        let mut lease = eager.acquire(1).wait().unwrap();
        for _ in 0..if cfg!(leasehold_tiny) { 300 } else { 1000 } {
            let (mut wait, mut again) = (other.acquire(1), eager.acquire(1));
            is_pending(&mut wait);
            lease.release().unwrap();
            assert_eq!(rejection(eager.acquire(1)), Some(2));
            is_pending(&mut again);
            granted(&mut wait).release().unwrap();
            lease = granted(&mut again);
        }
    });
}

/// A holder takes its own lease over at once, whether others wait or have left.
#[test]
fn inv_35_a_holder_reacquires_its_lease_and_those_who_wait_keep_their_places() {
    for stay in [false, true] {
        on_both_tiers(|world| {
            let lease = world.acquire("1", 1);
            let mut waits = Vec::from([2, 3].map(|name| request(&world, name)));
            waits.iter_mut().for_each(is_pending);
            waits.retain(|_| stay);
            let queued = waiters(&world);
            let again = granted(&mut world.holder("1").reacquire(1));
            assert!(again.token() > lease.token());
            assert_eq!((lease.check().unwrap_err().cause, waiters(&world)), (Cause::Taken, queued));
            // Another holder's lease is not taken over, and nor is one that is being revoked.
            assert_eq!(rejection(world.holder("2").reacquire(1)), Some(1));
            drop(world.leases.revoke(1, SEC));
            assert_eq!(rejection(world.holder("1").reacquire(1)), Some(1));
            again.release().unwrap();
            assert_eq!(owner(&world), stay.then_some(2));
        });
    }
}

/// A request that finds an expired lease hands it to the first waiter.
#[test]
fn inv_34_what_is_found_expired_goes_to_the_first_also_if_another_queues() {
    on_both_tiers(|world| {
        std::mem::forget(world.acquire("1", 1));
        let mut waits = [2, 3, 4].map(|name| request(&world, name));
        waits[..2].iter_mut().for_each(is_pending);
        // At the deadline itself nobody has it, and nobody can.
        world.jump(RECLAIMED);
        assert_eq!((owner(&world), world.leases.stats().expirations), (None, 0));
        waits[..2].iter_mut().for_each(is_pending);
        world.clock.advance(TICK);
        is_pending(&mut waits[2]);
        let stats = world.leases.stats();
        assert_eq!(
            (owner(&world), stats.waiting, stats.expirations, stats.hand_overs),
            (Some(2), 2, 1, 1)
        );
        // A request that does not wait, too.
        world.clock.advance(RECLAIMED + TICK);
        assert_eq!(rejection(request(&world, 5)), Some(3));
    });
}

/// The table reports each end once, also for leases that were handed over and never collected.
#[test]
fn hand_overs_are_reported_as_what_ended_the_lease() {
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let (mut ends, ann) = (table.subscribe(100).unwrap(), leases(&table).holder("ann", TERM));
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    let mut waits = [(); 4].map(|()| ann.acquire(1));
    waits.iter_mut().for_each(is_pending);
    let ids = [vec![holder(1)], queue(&table, 1)].concat();
    lease.release().unwrap();
    table.revoke(&1, Revoke::Now).unwrap();
    clock.advance(RECLAIMED + TICK);
    sweep_all(&table, 10);
    // The last waiter answers the roll call, and so keeps its place.
    is_pending(&mut waits[3]);
    clock.advance(RECLAIMED + TICK);
    refusal(table.try_acquire(&1, holder(6), TERM));
    let stats = table.stats();
    assert_eq!((stats.releases, stats.revocations, stats.expirations), (1, 1, 2));
    let ended = received(&mut ends);
    let ended: Vec<_> = ended.iter().map(|it| (it.holder, it.cause, it.held_for)).collect();
    let expected = [
        (0, EndCause::Released, Duration::ZERO),
        (1, EndCause::Revoked, Duration::ZERO),
        (2, EndCause::Expired, RECLAIMED),
        // It had a roll call to answer, so its offer was shorter.
        (3, EndCause::Expired, LIMIT - TICK),
    ];
    assert_eq!(ended, expected.map(|(n, cause, held)| (Some(ids[n]), cause, Some(held))));
}
