//! Revocation with a grace.

use std::sync::{Arc, Mutex};
use std::task::Wake;
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{HolderId, Revoke};
use leasehold::{Cause, Lease, Leases, RevokeError};

use crate::support::erased::on_clock;
use crate::support::pausing::{Pausing, has_paused, pause_at};
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

#[test]
fn during_the_grace_the_holder_can_write_and_not_renew() {
    let world = World::new();
    let mut lease = world.acquire("ann", 1);
    let mut reply = Task::new(world.leases.revoke(1, TERM / 4));
    assert!(reply.poll().is_none());
    world.pass(TERM / 8);
    let lost = lease.renew().unwrap_err();
    assert_eq!((lost.cause, lost.left()), (Cause::Revoked, TERM / 8));
    assert!(lost.to_string().ends_with("finish within 3s"), "{lost}");
    assert_eq!(lease.renew_for(TERM).unwrap_err().cause, Cause::Revoked);
    assert_eq!(lease.check(), Ok(lease.token()));
    assert!(reply.run().is_none());
    assert_eq!(lease.release(), Ok(()));
    assert_eq!(reply.run(), Some(Ok(())));
    assert!(world.is_free(1));
}

#[test]
fn a_holder_that_does_not_stop_loses_the_lease_when_the_grace_is_over() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let mut ended = Task::waiting(lease.ended());
    let mut reply = Task::waiting(world.leases.revoke(1, TERM / 4));
    world.pass(TERM / 4 - TICK);
    assert!(ended.run().is_none() && lease.check().is_ok());
    world.pass(TICK);
    assert_eq!(ended.run(), Some(Cause::Revoked));
    assert_eq!(reply.run(), Some(Ok(())));
    assert_eq!(lease.check().unwrap_err().cause, Cause::Revoked);
    // A step that was begun in time has an eighth of the term to end, as after an expiry.
    assert!(!world.is_free(1));
    world.pass(TERM / 8 + TICK);
    assert!(world.is_free(1));
}

#[test]
fn a_grace_may_be_longer_than_the_term() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    drop(world.leases.revoke(1, TERM * 5));
    world.pass(TERM * 5 - TICK);
    assert!(lease.check().is_ok());
    world.pass(TICK);
    assert!(lease.check().is_err());
}

#[test]
fn a_second_revocation_shortens_the_grace_and_does_not_lengthen_it() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    drop(world.leases.revoke(1, TERM));
    drop(world.leases.revoke(1, TERM * 3));
    assert_eq!(lease.remaining(), TERM);
    drop(world.leases.revoke(1, TERM / 2));
    assert_eq!(lease.remaining(), TERM / 2);
    drop(world.leases.revoke(1, Duration::ZERO));
    assert_eq!(lease.check().unwrap_err().cause, Cause::Revoked);
}

#[test]
fn a_revocation_ends_renewals_in_the_background() {
    for world in [World::new(), World::with_timers()] {
        let mut lease = world.acquire("ann", 1);
        lease.renew_for(Duration::MAX).unwrap();
        drop(world.leases.revoke(1, TERM));
        world.pass(RECLAIMED + TICK);
        assert!(world.is_free(1));
        assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    }
}

#[test]
fn a_free_resource_cannot_be_revoked() {
    let world = World::new();
    assert_eq!(world.leases.revoke(1, TERM).wait(), Err(RevokeError::NotHeld));
    let lease = world.acquire("ann", 1);
    world.jump(TERM * 2);
    assert_eq!(world.leases.revoke(1, TERM).wait(), Err(RevokeError::NotHeld));
    drop(lease);
}

#[test]
fn a_lease_of_the_tables_own_callers_can_be_revoked() {
    let world = World::shared();
    for releases in [true, false] {
        let lease = world.table.try_acquire(&1, HolderId::mint(), TERM).unwrap();
        let mut reply = Task::waiting(world.leases.revoke(1, TERM / 2));
        if releases {
            drop(lease);
        }
        world.pass(TERM / 2 + TICK);
        while reply.run().is_none() {
            world.pass(TICK);
        }
    }
}

#[test]
fn a_revocation_by_the_table_is_a_revocation() {
    let world = World::shared();
    let mut lease = world.acquire("ann", 1);
    world.table.revoke(&1, Revoke::Now).unwrap();
    assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    let mut lease = world.acquire("ann", 1);
    world.table.revoke(&1, Revoke::After(TERM / 2)).unwrap();
    assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    world.clock.advance(TERM); // It does not stop in time.
    assert_eq!(lease.release().unwrap_err().cause, Cause::Revoked);
    assert_eq!(world.leases.overruns(), 0);
}

/// Drops a lease when it is woken.
struct Releases(Mutex<Option<Lease<u64>>>);
impl Wake for Releases {
    fn wake(self: Arc<Self>) {
        drop(self.0.lock().unwrap().take());
    }
}

#[test]
fn revoking_all_leases_spares_one_that_is_granted_meanwhile() {
    let world = World::new();
    let first = world.acquire("ann", 1);
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    // The revocation wakes this watcher, which releases the lease.
    let mut watcher = Task::new(first.ended());
    assert!(watcher.poll_with(&Arc::new(Releases(Mutex::new(Some(first)))).into()).is_none());
    let mut revoked = Task::new(world.leases.revoke_all(TERM));
    assert!(next.poll().expect("the first was released").unwrap().renew().is_ok());
    assert_eq!(revoked.poll(), Some(Ok(())));
}

#[test]
fn a_lease_that_its_request_has_not_collected_gets_the_whole_grace() {
    for grace in [TERM / 2, TERM * 2] {
        let world = World::new();
        let first = world.acquire("ann", 1);
        let mut next = Task::waiting(world.holder("bob").acquire(1));
        drop(first);
        let mut revoked = Task::waiting(world.leases.revoke(1, grace));
        let mut lease = next.run().unwrap().unwrap();
        assert_eq!(lease.remaining(), grace);
        assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
        drop(lease);
        assert_eq!(revoked.run(), Some(Ok(())), "the release wakes the reply");
    }
}

#[test]
fn a_takeover_succeeds_although_the_former_holder_releases_at_once() {
    let world = World::new();
    let old = world.acquire("node", 1);
    let mut standby = Task::waiting(world.holder("standby").acquire(1));
    let mut watcher = Task::new(old.ended());
    assert!(watcher.poll_with(&Arc::new(Releases(Mutex::new(Some(old)))).into()).is_none());
    let new = world.holder("node").reacquire(1).if_free().wait().unwrap();
    assert_eq!(watcher.poll(), Some(Cause::Taken));
    assert!(new.check().is_ok() && standby.poll().is_none());
}

#[test]
fn a_renewal_that_was_paused_fails_after_a_revocation_has_found_the_lease_expired() {
    for is_in_table in [false, true] {
        let clock = ManualClock::new();
        let table = on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap();
        let leases = Leases::with_distant_deadlines(&table, !is_in_table);
        let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
        clock.advance(TERM / 2);
        pause_at(0, move || {
            clock.advance(RECLAIMED);
            assert_eq!(leases.revoke(1, Duration::ZERO).wait(), Err(RevokeError::NotHeld));
        });
        assert!(lease.renew().is_err());
        assert!(has_paused());
    }
}
