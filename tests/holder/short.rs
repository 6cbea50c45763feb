//! Short leases: the fast path, and what promotes a lease to the table.

use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use leasehold::table::{HolderId, LeaseTable};
use leasehold::{AcquireError, Cause, Leases};

use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, World};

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
    world.clock.advance(TERM / 2);
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    assert_eq!(world.table.inspect(&1).unwrap().remaining, RECLAIMED - TERM / 2);
    assert_eq!((lease.check(), lease.remaining()), (Ok(token), LIMIT - TERM / 2));
    world.jump(RECLAIMED - TERM / 2);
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
fn a_promotion_keeps_an_expiry_and_a_revocation() {
    let world = World::new();
    let (expired, mut revoked) = (world.acquire("ann", 1), world.acquire("ann", 2));
    drop(world.leases.revoke(2, 2 * TERM));
    world.clock.advance(LIMIT);
    assert!(expired.check().is_err());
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
    assert!(cfg!(leasehold_tiny) || counts[0] > 100 && counts[11] < 100, "{counts:?}");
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

/// All these keys have one hash.
#[derive(Debug, PartialEq, Eq)]
struct Colliding(u64);

static CLONE_PANICS: AtomicBool = AtomicBool::new(false);
const FRAGILE: u64 = u64::MAX;

impl Hash for Colliding {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Clone for Colliding {
    fn clone(&self) -> Self {
        assert!(self.0 != FRAGILE || !CLONE_PANICS.load(Relaxed), "on purpose");
        Self(self.0)
    }
}

#[test]
fn keys_with_one_hash_exclude_only_themselves() {
    let ann = Leases::<Colliding>::default().holder("ann", 100 * TERM);
    let take = |key| ann.acquire(Colliding(key)).if_free().wait();
    let mut last = [None; 3];
    for _ in 0..3 {
        let held = [0, 1, 2].map(|key| take(key).unwrap());
        for (lease, last) in held.iter().zip(&mut last) {
            assert_eq!(
                take(lease.key().0).unwrap_err(),
                AcquireError::Held { by: Some("ann".into()) }
            );
            assert!(last.replace(lease.token()) < Some(lease.token()));
        }
    }
}

#[test]
fn a_promotion_that_panics_leaves_the_lease_valid() {
    let ann = Leases::<Colliding>::default().holder("ann", 100 * TERM);
    let take = || ann.acquire(Colliding(FRAGILE)).if_free().wait();
    // The first request starts the sweeper, in the table.
    drop(ann.acquire(Colliding(0)).wait());
    let mut lease = take().unwrap();
    CLONE_PANICS.store(true, Relaxed);
    assert!(catch_unwind(AssertUnwindSafe(take)).is_err());
    CLONE_PANICS.store(false, Relaxed);
    assert!(lease.renew().is_ok() && take().is_err());
    drop(lease);
    assert!(take().is_ok());
}
