//! Leases in the index, and those of its keys that use the table.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{AcquireError, Cause, Leases};

use crate::support::growth::divert;
use crate::support::keys::{Census, Odd, Op};
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, Tier, World};

const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn an_uncontended_lease_is_counted_and_never_enters_the_table() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    world.clock.advance(TERM / 2);
    lease.renew().unwrap();
    assert_eq!(world.leases.owner(1).wait().unwrap().as_deref(), Some("ann"));
    assert_eq!((world.table.len(), world.leases.stats().held), (0, 1));
    drop(lease);
    let stats = world.leases.stats();
    assert_eq!((stats.grants, stats.renewals, stats.releases, stats.held), (1, 1, 1, 0));
}

#[test]
fn a_lease_in_the_table_keeps_its_token_and_deadline() {
    let world = World::new();
    let _diverted = divert(&world.leases, 1);
    let lease = world.acquire("ann", 1);
    let token = lease.token();
    let age = 3 * TERM / 4;
    world.jump(age);
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    assert_eq!(world.table.inspect(&1).unwrap().remaining, RECLAIMED - age);
    assert_eq!((lease.check(), lease.remaining()), (Ok(token), LIMIT - age));
    world.jump(RECLAIMED - age);
    assert!(next.run().is_none());
    world.jump(TICK);
    assert!(next.run().unwrap().unwrap().token() > token);
}

#[test]
fn tokens_rise_and_the_fast_path_returns_after_contention() {
    let world = World::new();
    let mut tokens = Vec::new();
    for waiters in 0..8 {
        let first = world.acquire("ann", 1);
        assert!(world.table.is_empty(), "after {waiters} waiters");
        tokens.push(first.token());
        drop(first);
        let diverted = divert(&world.leases, 1);
        let first = world.acquire("ann", 1);
        drop(diverted);
        assert!(!world.table.is_empty());
        let queue: Vec<_> =
            (0..waiters).map(|_| Task::waiting(world.holder("bob").acquire(1))).collect();
        tokens.push(first.token());
        drop(first);
        for mut waiter in queue {
            let lease = waiter.run().unwrap().unwrap();
            assert!(!world.is_free(1));
            tokens.push(lease.token());
        }
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
fn a_leaked_lease_is_reported_and_then_the_sweeper_is_idle() {
    let world = World::new();
    std::mem::forget(world.acquire("ann", 1));
    world.jump(RECLAIMED);
    assert_eq!(world.leases.stats().expirations, 0);
    world.jump(TICK);
    let stats = world.leases.stats();
    assert_eq!((stats.expirations, stats.held, stats.longest_held), (1, 0, None));
    assert!(world.leases.holdings().is_empty());
    (0..4).for_each(|_| world.jump(1000 * TERM));
    assert_eq!(world.table.sweep(1).unwrap().next_in, None);
}

#[test]
fn a_revoked_lease_is_reclaimed_after_its_grace() {
    let world = World::new();
    let _hung = world.acquire("ann", 1);
    let mut revoked = Task::waiting(world.leases.revoke(1, TERM / 8));
    world.jump(TERM / 4 + TICK);
    assert_eq!((revoked.run(), world.leases.stats().held), (Some(Ok(())), 0));
}

#[test]
fn the_table_keeps_an_expiry_and_a_revocation() {
    let world = World::new();
    let _diverted = [1, 2].map(|key| divert(&world.leases, key));
    let (expired, mut revoked) = (world.acquire("ann", 1), world.acquire("ann", 2));
    drop(world.leases.revoke(2, 2 * TERM));
    world.clock.advance(LIMIT);
    assert!(expired.check().is_err());
    world.sweep();
    assert!(!world.is_free(1) && !world.is_free(2));
    assert!(world.table.inspect(&1).is_none() && world.table.inspect(&2).unwrap().closing);
    assert_eq!(revoked.renew().unwrap_err().cause, Cause::Revoked);
}

#[test]
fn long_leases_leave_room_for_brief_ones() {
    let world = World::new();
    let ann = world.holder("ann");
    let standing: Vec<_> = (1000..11_000).map(|key| ann.acquire(key).wait().unwrap()).collect();

    let is_in_table =
        |key: &u64| ann.acquire(key).wait().is_ok_and(|_held| world.table.inspect(key).is_some());
    let in_table = (0..500).filter(is_in_table).count();
    // The tiny index is full.
    assert!(cfg!(leasehold_tiny) || in_table < 50, "{in_table}");
    assert!(standing.iter().all(|lease| lease.check().is_ok() && !world.is_free(*lease.key())));
}

#[test]
fn a_table_with_another_handle_or_a_limit_has_every_lease() {
    let table = LeaseTable::<u64>::new();
    let weak = table.downgrade();
    let _lease = Leases::from(table).holder("ann", TERM).acquire(1).wait().unwrap();
    assert!(weak.upgrade().unwrap().try_acquire(&1, HolderId::mint(), TERM).is_err());

    let ann = Leases::from(LeaseTable::<u64>::builder().max_capacity(1).build().unwrap())
        .holder("ann", TERM);
    let _first = ann.acquire(1).wait().unwrap();
    assert!(matches!(ann.acquire(2).wait(), Err(AcquireError::Failed(_))));
}

#[test]
fn keys_with_one_hash_exclude_only_themselves() {
    let (ann, census) = (World::<Odd>::of(Tier::Distant).holder("ann"), Census::new());
    census.collide();
    let take = |key| ann.acquire(Odd::new(key, &census)).if_free().wait();
    let mut last = [None; 3];
    for _ in 0..3 {
        let held = [0, 1, 2].map(|key| take(key).unwrap());
        for (lease, last) in held.iter().zip(&mut last) {
            assert_eq!(
                take(lease.key().id).unwrap_err(),
                AcquireError::Held { by: Some("ann".into()) }
            );
            assert!(last.replace(lease.token()) < Some(lease.token()));
        }
    }
}

#[test]
fn a_lease_stays_in_the_index_however_long_it_lasts() {
    let world = World::of(Tier::Distant);
    let census = Census::new();
    let mut lease = world.holder("ann").acquire(Odd::new(1, &census)).wait().unwrap();
    census.plan(|op, _| assert_eq!(op, Op::Drop));
    for _ in 0..10 {
        world.pass(TERM / 2);
        lease.renew().unwrap();
    }
    census.unplan();
    assert_eq!((world.table.len(), census.alive()), (0, 1));
    assert_eq!(world.leases.stats().longest_held, Some(5 * TERM));
}

#[test]
fn a_used_table_keeps_its_leases_and_its_tokens() {
    let table = LeaseTable::<u64>::new();
    let _kept = table.try_acquire(&1, HolderId::mint(), TERM).unwrap().into_grant();
    let released = table.try_acquire(&2, HolderId::mint(), TERM).unwrap().token();
    let ann = Leases::from(table).holder("ann", TERM);
    assert_eq!(ann.acquire(1).if_free().wait().unwrap_err(), AcquireError::Held { by: None });
    assert!(ann.acquire(2).wait().unwrap().token() > released);
}

#[test]
fn a_table_whose_permits_have_drawn_tokens_is_used() {
    let table = LeaseTable::<u64>::builder().sweep_by_hand().build().unwrap();
    let earlier = Leases::from(table.clone())
        .holder("ann", TERM)
        .permit(1, 1)
        .wait()
        .unwrap()
        .as_lease()
        .token();
    assert!(Leases::from(table).holder("bob", TERM).acquire(1).wait().unwrap().token() > earlier);
}

#[test]
fn a_scan_keeps_the_time_that_is_left_after_the_clock_has_stepped_back() {
    for (start, back) in [(DAY, 3 * TERM), (90 * DAY, 30 * DAY)] {
        for is_granted_first in [false, true] {
            let clock = ManualClock::starting_at(start.as_micros() as u64);
            let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand();
            let table = table.build().unwrap();
            let leases = Leases::with_private_table(&table);
            let take = || {
                let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
                clock.advance(TERM / 2);
                lease.renew().map(|_| lease).unwrap()
            };
            let first = is_granted_first.then(take);
            clock.step_back(back);
            let lease = first.unwrap_or_else(take);
            let before = lease.remaining();
            let ended = Task::waiting(lease.ended());
            clock.advance(before - TICK);
            while table.sweep(100).unwrap().more {}
            drop(ended);
            assert!(leases.holder("bob", TERM).acquire(1).if_free().wait().is_err());
            assert_eq!(lease.remaining(), TICK, "{back:?}");
        }
    }
}
