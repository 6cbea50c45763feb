//! Closing the leases that a pattern was built on ends the pattern's own waits.

use leasehold::leadership::Election;
use leasehold::registry::{FindError, Registry};
use leasehold::shards::Shards;

use crate::support::{TERM, Task, Tier, World};

#[test]
fn a_registry_fails_its_lookups_and_ends_its_changes_with_the_last_entry() {
    let world = World::new();
    let registry = Registry::<u64, u64>::from(world.leases.clone());
    let entry = registry.provider("ann", TERM).register(1, 1).wait().unwrap();
    let mut changes = registry.watch();
    let mut watching = Task::waiting(async { while changes.recv_async().await.is_some() {} });
    let mut finding = Task::waiting(registry.find(2));
    drop(world.leases.close());
    assert_eq!(finding.run().unwrap().unwrap_err(), FindError::Closed);
    assert_eq!(watching.run(), None);
    drop(entry);
    assert_eq!(watching.run(), Some(()));
}

#[test]
fn an_election_ends_its_changes() {
    let leases = World::<()>::of(Tier::Distant).leases;
    let election = Election::<u64>::from(leases.clone());
    let mut changes = election.observe();
    let mut observing = Task::waiting(async { while changes.recv_async().await.is_some() {} });
    drop(leases.close());
    assert_eq!(observing.run(), Some(()));
}

#[test]
fn a_member_that_has_all_its_shards_stops_waiting_for_more() {
    let world = World::new();
    let mut member = Shards::with_leases(1, world.leases.clone()).member("ann", TERM);
    let shard = member.recv().unwrap();
    let mut next = Task::waiting(member.recv_async());
    drop(world.leases.close());
    assert!(next.run().unwrap().is_none());
    assert!(shard.check().is_ok());
}
