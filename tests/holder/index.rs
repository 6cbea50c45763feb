//! Short leases: the fast path, and what promotes a lease to the table.

use std::hash::BuildHasher;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{AcquireError, Cause, Key, Leases};

use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, Tier, World};

const DAY: Duration = Duration::from_secs(86_400);

/// Makes the sweeper scan the index, which promotes the leases that are no longer young. Takes [`SCAN`].
fn scan<K: Key, S: BuildHasher + Send + Sync + 'static>(
    leases: &Leases<K>,
    (table, clock): (&LeaseTable<K, S, ManualClock>, &ManualClock),
    unused: [K; 2],
) {
    // Two keys, as one that has the bucket and the tag of a held key uses the table, and asks for no scan.
    for key in unused {
        drop(leases.holder("brief", 8 * TICK).acquire(key).wait().unwrap());
    }
    clock.advance(SCAN);
    while table.sweep(100).unwrap().more {}
}

const SCAN: Duration = Duration::from_micros(11);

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
fn a_promoted_lease_keeps_its_token_and_deadline() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let token = lease.token();
    scan(&world.leases, (&world.table, &world.clock), [9, 8]);
    assert!(world.table.is_empty(), "it is young");
    let age = 3 * TERM / 4;
    world.clock.advance(age - 2 * SCAN);
    scan(&world.leases, (&world.table, &world.clock), [9, 8]);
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
    // Up to more waiters than a count of the index has room for.
    for waiters in 0..8 {
        let first = world.acquire("ann", 1);
        assert!(world.table.is_empty(), "after {waiters} waiters");
        world.clock.advance(3 * TERM / 4);
        scan(&world.leases, (&world.table, &world.clock), [9, 8]);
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
fn a_revoked_short_lease_is_reclaimed_after_its_grace() {
    let world = World::new();
    let _hung = world.acquire("ann", 1);
    let mut revoked = Task::waiting(world.leases.revoke(1, TERM / 8));
    world.jump(TERM / 4 + TICK);
    assert_eq!((revoked.run(), world.leases.stats().held), (Some(Ok(())), 0));
}

#[test]
#[cfg_attr(leasehold_tiny, ignore = "if the three keys share a bucket, the third asks for no scan")]
fn a_promotion_keeps_an_expiry_and_a_revocation() {
    let world = World::new();
    let (expired, mut revoked) = (world.acquire("ann", 1), world.acquire("ann", 2));
    drop(world.leases.revoke(2, 2 * TERM));
    world.clock.advance(LIMIT);
    assert!(expired.check().is_err());
    scan(&world.leases, (&world.table, &world.clock), [9, 8]);
    assert!(!world.is_free(1) && !world.is_free(2));
    assert!(world.table.inspect(&1).is_none() && world.table.inspect(&2).unwrap().closing);
    assert_eq!(revoked.renew().unwrap_err().cause, Cause::Revoked);
}

#[test]
fn long_leases_make_room_for_short_ones() {
    let world = World::new();
    let ann = world.holder("ann");
    let standing: Vec<_> = (1000..11_000).map(|key| ann.acquire(key).wait().unwrap()).collect();
    let in_table = || {
        let is_in_table = |key: &u64| {
            ann.acquire(key).wait().is_ok_and(|_held| world.table.inspect(key).is_some())
        };
        (0..500).filter(is_in_table).count()
    };
    let counts = [(); 12].map(|()| in_table());
    // The stress build has two buckets, whose counts these leases fill.
    assert!(
        cfg!(leasehold_tiny) || counts[0] > 100 && counts[1] < 150 && counts[11] < 100,
        "{counts:?}"
    );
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
    let (ann, census) = (World::<Odd>::of(Tier::Fast).holder("ann"), Census::new());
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
fn a_promotion_that_panics_leaves_the_lease_valid() {
    let (World { clock, table, leases }, census) = (World::of(Tier::Fast), Census::new());
    census.collide();
    let take = || leases.holder("ann", TERM).acquire(Odd::new(1, &census)).if_free().wait();
    let mut lease = take().unwrap();
    clock.advance(3 * TERM / 4);
    census.plan(|op, id| assert_ne!((op, id), (Op::Clone, 1), "on purpose"));
    scan(&leases, (&table, &clock), [0, 99].map(|id| Odd::new(id, &census)));
    census.unplan();
    assert!(table.is_empty() && lease.renew().is_ok() && take().is_err());
    drop(lease);
    assert!(take().is_ok());
}

/// The page must be replaced before it can take the deadline, and each attempt at that clones the key.
#[test]
#[cfg_attr(leasehold_tiny, ignore = "the tiny index has no room for 21 leases")]
fn a_lease_whose_move_panics_to_the_end_leaves_the_index() {
    let (clock, census) = (ManualClock::new(), Census::new());
    let table = LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand();
    let table = table.max_term(3 * DAY).build().unwrap();
    let leases = Leases::with_private_table(&table);
    let key = |id| Odd::new(id, &census);
    clock.advance(49 * DAY);
    let ann = leases.holder("ann", 2 * DAY);
    // So many that the roster is freed with the holder.
    let others: Vec<_> = (1..=20).map(|id| ann.acquire(key(id)).wait().unwrap()).collect();
    let lease = ann.acquire(key(0)).wait().unwrap();
    let clones = AtomicU64::new(0);
    census.plan(move |op, id| {
        // The first clone of the lease's key reserves its slot.
        if op == Op::Clone && (id != 0 || clones.fetch_add(1, Relaxed) > 0) {
            planned_panic();
        }
    });
    clock.advance(DAY + DAY / 2);
    scan(&leases, (&table, &clock), [key(99), key(88)]);
    assert!(catch_unwind(AssertUnwindSafe(|| ann.end())).is_err());
    assert!(catch_unwind(AssertUnwindSafe(|| drop(lease))).is_err());
    census.unplan();
    drop((others, ann));
    // A cell that still pointed to the lease's slot would keep this lease out of the index.
    let next = leases.holder("bob", TERM).acquire(key(0)).if_free().wait().unwrap();
    assert!(next.check().is_ok() && table.inspect(&key(0)).is_none());
    drop(next);
    assert_eq!(leases.stats().held, 0);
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
    let earlier =
        Leases::from(table.clone()).holder("ann", TERM).exclusive(1).wait().unwrap().token();
    assert!(Leases::from(table).holder("bob", TERM).acquire(1).wait().unwrap().token() > earlier);
}

#[test]
fn a_promotion_keeps_the_time_that_is_left_after_the_clock_has_stepped_back() {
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
            scan(&leases, (&table, &clock), [9, 8]);
            assert!(table.inspect(&1).is_some());
            assert!(leases.holder("bob", TERM).acquire(1).if_free().wait().is_err());
            assert!(lease.remaining().abs_diff(before) <= SCAN, "{back:?}");
        }
    }
}
