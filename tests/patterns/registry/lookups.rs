//! Lookups and registrations beside the calls on other keys, and beside a shrink.

use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::registry::{Event, Registration, Registry};
use leasehold::{Cause, Leases};

use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::pausing::{Pausing, has_paused, pause_at, readings};
use crate::support::schedules::repeats;
use crate::support::{RECLAIMED, TERM, TICK, Task, Tier, World, erased, threads};

fn pausing(world: &World) -> Registry<u64, u64> {
    let table = erased::on_clock(Pausing(world.clock.clone())).shards(1).sweep_by_hand();
    Leases::from(table.build().unwrap()).into()
}

/// Removes an entry in each of this thread's readings of the clock.
fn remove_in_each_reading(others: Arc<Mutex<Vec<Registration<u64, u64>>>>) {
    pause_at(0, move || {
        let other = others.lock().unwrap().pop();
        drop(other.expect("the registration is starved"));
        remove_in_each_reading(others);
    });
}

#[test]
fn removals_of_other_keys_do_not_starve_a_registration() {
    let registry = pausing(&World::new());
    let node = registry.provider("node", TERM);
    let others = Vec::from_iter((1..100).map(|key| node.register(key, 0).wait().unwrap()));
    remove_in_each_reading(Arc::new(Mutex::new(others)));
    let _owned = node.register(0, 10).wait().unwrap();
    assert!((90..100).contains(&registry.entries().len()));
    has_paused();
    assert_eq!(registry.get(&0).unwrap().value(), &10);
}

#[test]
fn a_later_owner_may_come_and_go_at_any_step_of_a_registration() {
    let start = readings();
    let _owned = pausing(&World::new()).provider("slow", TERM).register(1, 10).wait();
    let mut overtaken = 0;
    for reading in 0..readings() - start {
        let world = World::new();
        let registry = pausing(&world);
        let mut changes = registry.watch();
        let slow = registry.provider("slow", TERM).register(1, 10);
        let next = registry.provider("next", TERM).register(1, 20).if_free();
        pause_at(reading, move || {
            world.clock.advance(RECLAIMED + TICK);
            drop(next.wait());
        });
        let _slow = slow.wait().unwrap();
        has_paused();
        let changes = iter::from_fn(|| changes.try_recv());
        let owners = Vec::from_iter(changes.filter_map(|change| match change.event {
            Event::Set(entry) => Some((entry.lease().token(), *entry.value())),
            _ => None,
        }));
        assert!(owners.is_sorted(), "a former owner comes back: {owners:?}");
        overtaken += usize::from(matches!(owners[..], [(_, 20)]));
    }
    assert!(overtaken > 0);
}

#[test]
fn keys_with_equal_hashes_keep_their_own_entries() {
    let world = World::of(Tier::Distant);
    let registry = Registry::<Odd, Odd>::from(world.leases.clone());
    let census = Census::new();
    census.collide();
    let odd = |id| Odd::new(id, &census);
    let node = registry.provider("node", TERM);
    let register = |key, value| node.register(odd(key), odd(value)).wait().unwrap();
    let values = || [0, 1, 2, 3].map(|key| registry.get(&odd(key)).map(|it| it.value().id));
    let [mut first, second, _hung] = [0, 1, 2].map(|key| register(key, 10 + key));
    assert_eq!(values(), [Some(10), Some(11), Some(12), None]);
    second.set(odd(21)).unwrap();
    assert_eq!(values(), [Some(10), Some(21), Some(12), None]);
    drop(second);
    first.renew_for(TERM * 9).unwrap();
    world.clock.advance(RECLAIMED + TICK);
    let _next = register(2, 22);
    assert_eq!(values(), [Some(10), None, Some(22), None]);
    assert_eq!(registry.entries().len(), 2);
}

#[test]
fn a_key_that_panics_at_any_comparison_leaves_nothing_of_its_registration() {
    for nth in 0.. {
        let registry = Registry::<Odd, Odd>::from(World::of(Tier::Distant).leases);
        let (keys, values) = (Census::new(), Census::new());
        keys.collide();
        let node = registry.provider("node", TERM);
        let register = |id| node.register(Odd::new(id, &keys), Odd::new(id, &values)).wait();
        let _neighbour = register(0).unwrap();
        let comparisons = AtomicUsize::new(0);
        keys.plan(move |op, _| {
            if op == Op::Eq && comparisons.fetch_add(1, SeqCst) == nth {
                planned_panic();
            }
        });
        if catch_unwind(AssertUnwindSafe(|| register(1))).is_ok() {
            assert!(nth > 0);
            return;
        }
        assert_eq!((values.alive(), registry.entries().len()), (1, 1));
    }
}

#[test]
fn a_shrink_changes_no_entry_token_waiter_or_watcher() {
    let world = World::new();
    let registry = Registry::<u64, u64>::from(world.leases.clone());
    let node = registry.provider("node", TERM);
    let mut owned = Vec::from_iter((0..10_000).map(|key| node.register(key, key).wait().unwrap()));
    let token = owned[1].token();
    owned.retain(|it| it.key() % 1_000 == 0);
    let mut changes = registry.watch();
    let mut finder = Task::waiting(registry.find(1));
    let mut waiter = Task::waiting(node.register(0, 7));

    registry.shrink_to_fit();
    assert!(matches!(changes.try_recv().unwrap().event, Event::Snapshot { .. }));
    assert!(changes.try_recv().is_none());
    for owned in &owned {
        assert_eq!(registry.get(owned.key()).unwrap().lease().check(), Ok(owned.token()));
    }
    let again = node.register(1, 8).wait().unwrap();
    assert!(again.token() > token);
    assert_eq!(finder.run().unwrap().unwrap().value(), &8);
    // The survivors hang.
    let mut ended = Task::waiting(registry.get(&1_000).unwrap().lease().ended());
    world.pass(RECLAIMED + TICK);
    assert_eq!(ended.run(), Some(Cause::Expired));
    assert!(waiter.run().unwrap().is_ok());
}

#[test]
fn lookups_find_every_survivor_beside_bursts_snapshots_and_shrinks() {
    let registry = Registry::<u64, u64>::default();
    let node = registry.provider("node", Duration::from_secs(3_600));
    let survivors = Vec::from_iter((0..500).map(|key| node.register(key, 0).wait().unwrap()));
    let is_done = Arc::new(AtomicBool::new(false));
    let reader = threads::spawn({
        let (registry, is_done) = (registry.clone(), is_done.clone());
        move || {
            while !is_done.load(SeqCst) {
                // The values are set in the order of the keys, so no later lookup of a lower key finds an older one.
                let values = (0..500).rev().map(|key| *registry.get(&key).unwrap().value());
                assert!(values.is_sorted());
                assert!(registry.entries().len() >= 500);
            }
        }
    });
    for round in 1..=repeats(10) {
        let burst = Vec::from_iter((500..3_000).map(|key| node.register(key, 0).wait().unwrap()));
        for survivor in &survivors {
            survivor.set(round).unwrap();
        }
        drop(burst);
        registry.shrink_to_fit();
    }
    is_done.store(true, SeqCst);
    reader.join().unwrap();
}
