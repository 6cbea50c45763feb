//! Entries whose owners miss their renewal: few are removed, and many are shown as overdue.

use std::time::Duration;

use leasehold::Cause;
use leasehold::registry::{Registration, Registry};

use super::watchers::Watcher;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, World};

const KEEP: Duration = Duration::from_secs(600);

fn registry(world: &World, entries: u64) -> (Registry<u64, u64>, Vec<Registration<u64, u64>>) {
    let registry = Registry::from(world.leases.clone()).keep_overdue(KEEP);
    let node = registry.provider("node", TERM);
    let owned = (0..entries).map(|key| node.register(key, key).wait().unwrap()).collect();
    (registry, owned)
}

#[test]
fn one_owner_that_hangs_is_removed_at_once() {
    let world = World::new();
    let (registry, mut owned) = registry(&world, 10);
    world.pass(TERM);
    for owned in &mut owned[1..] {
        owned.renew().unwrap();
    }
    world.pass(LIMIT - TERM);
    assert_eq!(registry.entries().len(), 10, "overdue for a moment");
    world.pass(TICK);
    assert_eq!(registry.entries().len(), 9);
    assert!(registry.get_or_overdue(&0).is_none());
}

#[test]
fn when_the_process_was_suspended_all_are_overdue_and_come_back() {
    let world = World::new();
    let (registry, mut owned) = registry(&world, 10);
    let mut watcher = Watcher::new(&registry, 100);
    watcher.receive(1);
    world.jump(TERM * 5);
    world.jump(TICK);
    watcher.receive(100);
    assert!(watcher.known.len() == 10 && watcher.known.values().all(|known| known.is_overdue));
    assert!((0..10).all(|key| registry.get(&key).is_none()));
    assert!((0..10).all(|key| registry.get_or_overdue(&key).is_some()));
    // The owners learn of it with their next renewal, and register again.
    let node = registry.provider("node", TERM);
    for owned in &mut owned {
        assert_eq!(owned.renew().unwrap_err().cause, Cause::Expired);
        *owned = node.register(*owned.key(), 100).wait().unwrap();
    }
    assert!((0..10).all(|key| registry.get(&key).is_some()));
    watcher.receive(100);
    assert!(watcher.known.values().all(|known| !known.is_overdue && known.value == 100));
    assert_eq!((watcher.ends.len(), watcher.missed), (10, 0));
}

#[test]
fn owners_that_do_not_come_back_are_removed_when_the_time_is_over() {
    let world = World::new();
    let (registry, owned) = registry(&world, 10);
    world.jump(RECLAIMED);
    world.jump(KEEP);
    assert_eq!(registry.entries().len(), 10);
    world.jump(TICK);
    assert!(registry.entries().is_empty());
    drop(owned);
}

#[test]
fn without_a_time_to_keep_them_all_are_removed_at_once() {
    let world = World::new();
    let (registry, owned) = registry(&world, 10);
    let registry = registry.keep_overdue(Duration::ZERO);
    world.jump(LIMIT);
    assert!(registry.entries().is_empty());
    drop(owned);
}

#[test]
fn nothing_stays_overdue_in_a_registry_that_is_closed() {
    let world = World::new();
    let (registry, owned) = registry(&world, 10);
    let mut watcher = Watcher::new(&registry, 100);
    watcher.receive(1);
    world.jump(LIMIT);
    drop(registry.close());
    watcher.assert_over();
    assert_eq!(watcher.ends.len(), 10);
    drop(owned);
}
