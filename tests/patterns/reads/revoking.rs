//! Revocations that wait for readers.

use leasehold::Cause;
use leasehold::reads::ReadLease;

use crate::support::threads::spawn;
use crate::support::{LIMIT, TERM, Task, World};

#[test]
fn a_revocation_waits_for_the_holder_and_then_for_the_readers() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let mut lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    let (early, mut revoked) = (count.enter().unwrap(), Task::waiting(count.revoke(TERM)));
    assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    // The holder may finish, and its value is right as long.
    let late = count.enter().unwrap();
    assert!(revoked.run().is_none());
    drop(lease);
    assert!(revoked.run().is_none() && count.enter().is_err());
    assert!(early.check().is_err() && *early == 7);
    drop(early);
    assert!(revoked.run().is_none());
    drop(late);
    assert!(revoked.run().is_some());
}

#[test]
fn the_next_holder_waits_for_the_readers_of_all_earlier_leases() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let mut readers = Vec::new();
    for number in 0..3 {
        let lease = world.acquire("ann", 1);
        count.serve(&lease, number).unwrap();
        readers.push(count.enter().unwrap());
    }
    let lease = world.acquire("bob", 1);
    let mut drained = Task::waiting(count.drain(&lease));
    count.serve(&lease, 3).unwrap();
    let own = count.enter().unwrap();
    for reader in readers {
        assert!(drained.run().is_none());
        drop(reader);
    }
    assert!(drained.run().is_some() && *own == 3);
}

#[test]
fn a_revocation_that_is_cancelled_leaves_no_waker() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    assert_eq!(Task::waiting(count.revoke(TERM)).cancel(), 0);
    drop(lease);
    let reading = count.enter();
    assert!(reading.is_err());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 8).unwrap();
    let reading = count.enter().unwrap();
    drop(lease);
    assert_eq!(Task::waiting(count.revoke(TERM)).cancel(), 0);
    assert_eq!(*reading, 8);
}

#[test]
fn a_holder_that_hangs_does_not_keep_a_revocation_waiting() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    let mut revoked = Task::waiting(count.revoke(TERM));
    world.jump(LIMIT);
    assert!(revoked.run().is_some());
    drop(lease);
}

#[test]
fn without_a_value_there_is_nothing_to_wait_for() {
    ReadLease::<u64, u64>::new().revoke(TERM).wait();
}

#[test]
fn a_section_can_end_on_another_thread() {
    let (world, count) = (World::new(), ReadLease::<u64, u64>::new());
    let lease = world.acquire("ann", 1);
    count.serve(&lease, 7).unwrap();
    let readers: Vec<_> = (0..8).map(|_| count.enter().unwrap()).collect();
    drop(lease);
    let mut revoked = Task::waiting(count.revoke(TERM));
    spawn(move || drop(readers)).join().unwrap();
    assert!(revoked.run().is_some());
}
