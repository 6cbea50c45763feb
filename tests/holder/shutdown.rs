//! The end of `Leases`: they are closed, or all holders are gone.

use std::thread;

use leasehold::{AcquireError, Cause, Leases};

use super::World;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task};

#[test]
fn closing_ends_waits_and_lets_holders_finish() {
    let world = World::new();
    let ann = world.holder("ann");
    let [mut one, two, hung] = [1, 2, 3].map(|key| ann.acquire(key).wait().unwrap());
    one.renew_for(TERM * 10).unwrap();
    let mut wait = Task::waiting(world.holder("bob").acquire(1));
    let mut closed = Task::waiting(world.leases.close());
    assert_eq!(wait.run().unwrap().unwrap_err(), AcquireError::Closed);
    assert_eq!(ann.acquire(4).wait().unwrap_err(), AcquireError::Closed);
    world.pass(TERM / 2);
    drop(two);
    assert!(closed.run().is_none());
    world.pass(LIMIT); // One holder hangs, and the other goes on.
    assert!(closed.run().is_none());
    one.renew().unwrap();
    one.release().unwrap();
    assert_eq!(closed.run(), Some(Ok(())));
    assert!(hung.check().is_err());
}

#[test]
fn a_request_that_is_kept_and_not_polled_does_not_hold_up_the_end() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let mut ends = world.leases.ends();
    let [mut waits, mut granted] = [(); 2].map(|()| Task::waiting(world.holder("bob").acquire(1)));
    drop(lease);
    for _ in 0..2 {
        let mut closed = Task::new(world.leases.close());
        assert_eq!(closed.poll(), Some(Ok(())));
    }
    assert_eq!(ends.iter().count(), 1);
    assert_eq!(waits.poll().unwrap().unwrap_err(), AcquireError::Closed);
    assert_eq!(granted.poll().unwrap().unwrap_err(), AcquireError::Closed);
}

#[test]
fn all_leases_are_revoked_with_a_grace() {
    let world = World::new();
    let [mut leader, hung] = [1, 2].map(|key| world.acquire("ann", key));
    let mut actor = world.acquire("bob", 3);
    let mut waits = Task::waiting(actor.renew_until(std::future::pending::<()>()));
    drop(world.leases.close());
    let mut over = Task::waiting(world.leases.revoke_all(TERM));
    assert_eq!(waits.run().unwrap().unwrap_err().cause, Cause::Revoked);
    drop(waits);
    let lost = leader.renew().unwrap_err();
    assert_eq!((lost.cause, lost.left()), (Cause::Revoked, TERM));
    drop((leader, actor));
    world.pass(TERM - TICK);
    assert!(hung.check().is_ok() && over.run().is_none());
    world.pass(RECLAIMED - TERM);
    assert_eq!(over.run(), Some(Ok(())));
    assert_eq!(hung.release().unwrap_err().cause, Cause::Revoked);
    assert_eq!(world.leases.revoke_all(TERM).wait(), Ok(()));
}

#[test]
fn when_all_leases_are_over_their_ends_are_over_too() {
    let world = World::new();
    let mut ends = world.leases.ends();
    let [done, hung] = [1, 2].map(|key| world.acquire("ann", key));
    let mut closed = Task::waiting(world.leases.close());
    drop(done);
    assert_eq!(ends.recv().unwrap().cause, Cause::Released);
    assert!(Task::new(ends.recv_async()).poll().is_none());
    world.pass(RECLAIMED + TICK);
    assert_eq!(closed.run(), Some(Ok(())));
    assert_eq!(ends.recv().unwrap().cause, Cause::Expired);
    assert!(ends.recv().is_none());
    assert!(world.leases.ends().recv().is_none());
    drop(hung);
}

#[test]
fn when_the_reply_is_there_every_release_has_arrived() {
    for _ in 0..100 {
        let table = leasehold::table::LeaseTable::<u64>::new();
        let leases = Leases::from(table.clone());
        let ann = leases.holder("ann", TERM);
        let workers: Vec<_> = (0..4)
            .map(|key| {
                let ann = ann.clone();
                thread::spawn(move || while ann.acquire(key).wait().is_ok() {})
            })
            .collect();
        leases.close().wait().unwrap();
        assert!(table.is_empty());
        workers.into_iter().for_each(|worker| worker.join().unwrap());
    }
}

#[test]
fn the_table_goes_with_the_last_lease() {
    let world = World::new();
    let weak = world.table.downgrade();
    let lease = world.acquire("ann", 1);
    let mut ended = Task::waiting(lease.ended());
    drop(world);
    assert!(weak.upgrade().is_some());
    drop(lease);
    assert!(ended.run().is_some());
    drop(ended);
    assert!(weak.upgrade().is_none());
}
