//! Problems that users of other registries have reported, as tests that name the report.

use leasehold::Cause;
use leasehold::registry::{Provider, Registry};

use super::watchers::Watcher;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, World};

fn registry(world: &World) -> (Registry<u64, u64>, Provider<u64, u64>) {
    let registry = Registry::from(world.leases.clone());
    let node = registry.provider("node", TERM);
    (registry, node)
}

/// Entries of dead services stayed until an operator removed them.
#[test]
fn hashicorp_consul_679_an_owner_that_is_gone_leaves_no_entry() {
    let world = World::new();
    let (registry, node) = registry(&world);
    std::mem::forget(node.register(1, 1).wait().unwrap());
    world.pass(LIMIT + TICK);
    assert!(registry.entries().is_empty());
}

/// A dead instance was evicted after five minutes, whatever its lease said.
#[test]
fn spring_cloud_netflix_3652_a_key_is_free_after_one_and_a_quarter_terms() {
    let world = World::new();
    let (registry, node) = registry(&world);
    std::mem::forget(node.register(1, 1).wait().unwrap());
    world.pass(RECLAIMED + TICK);
    let next = registry.provider("next", TERM).register(1, 2).if_free().wait().unwrap();
    assert_eq!(registry.get(&1).unwrap().value(), &2);
    drop(next);
}

/// When many instances had been killed at once, expiry was off from then on.
#[test]
fn netflix_eureka_1073_entries_expire_again_after_many_were_killed() {
    let world = World::new();
    let (registry, node) = registry(&world);
    let many = (0..50).map(|key| node.register(key, key).wait().unwrap());
    many.for_each(std::mem::forget);
    world.pass(LIMIT + TICK);
    assert_eq!(registry.entries().len(), 50);
    let mut stays = node.register(100, 100).wait().unwrap();
    stays.renew_for(TERM * 100).unwrap();
    world.pass(TERM * 2);
    assert_eq!(registry.entries().len(), 1, "they were kept for 30 seconds");
    std::mem::forget(node.register(101, 101).wait().unwrap());
    world.pass(LIMIT + TICK);
    assert_eq!(registry.entries().len(), 1);
}

/// Each crash and restart of one instance raised the number that was expected, until expiry was off.
#[test]
fn netflix_eureka_1247_one_owner_that_crashes_again_and_again_is_removed_each_time() {
    let world = World::new();
    let (registry, node) = registry(&world);
    for _ in 0..20 {
        std::mem::forget(node.register(1, 1).if_free().wait().unwrap());
        world.pass(RECLAIMED + TICK);
        assert!(registry.entries().is_empty());
    }
}

/// Services that had lost their registration did not notice, and never registered again.
#[test]
fn spring_cloud_consul_197_an_owner_learns_that_it_must_register_again() {
    let world = World::new();
    let (registry, node) = registry(&world);
    let mut owned = node.register(1, 1).wait().unwrap();
    drop(registry.revoke(1, TICK));
    world.pass(TERM / 8 + TICK * 2);
    assert_eq!(owned.renew().unwrap_err().cause, Cause::Revoked);
    let again = node.register(1, 1).if_free().wait().unwrap();
    assert!(registry.get(&1).is_some());
    drop(again);
}

/// A slow watcher skipped events without an error, and delayed others on the same stream.
#[test]
fn etcd_17529_a_slow_watcher_learns_what_it_missed_and_delays_no_other() {
    let world = World::new();
    let (registry, node) = registry(&world);
    let (mut quick, mut slow) = (Watcher::new(&registry, 10), Watcher::new(&registry, 10));
    for value in 0..100 {
        drop(node.register(value % 3, value).wait().unwrap());
        assert!(quick.receive(10));
    }
    slow.receive(1);
    assert_eq!((quick.missed, slow.missed), (0, 200));
}
