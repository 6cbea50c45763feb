//! The guarantees for owners and readers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold::registry::{
    Change, Changes, Entry, Event, Find, FindError, Provider, Register, Registration, Registry,
};
use leasehold::{AcquireError, Cause};

use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, Tier, World};

fn registry(world: &World) -> Registry<u64, u64> {
    world.leases.clone().into()
}

fn register(node: &Provider<u64, u64>, key: u64, value: u64) -> Registration<u64, u64> {
    node.register(key, value).if_free().wait().unwrap()
}

fn value(registry: &Registry<u64, u64>, key: u64) -> Option<u64> {
    registry.get(&key).map(|entry| *entry.value())
}

#[test]
fn handles_go_to_other_threads() {
    fn goes<T: Send + Sync + Unpin + 'static>() {}
    goes::<(Registry<u64, u64>, Provider<u64, u64>, Registration<u64, u64>, Entry<u64, u64>)>();
    goes::<(Register<u64, u64>, Find<u64, u64>, Changes<Change<u64, u64>>)>();
}

#[test]
fn an_entry_lives_as_long_as_its_lease() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let owned = register(&node, 1, 10);
    assert_eq!(value(&registry, 1), Some(10));
    // Without a sweep: the reader finds out itself.
    world.clock.advance(LIMIT - TICK);
    assert_eq!(value(&registry, 1), Some(10));
    world.clock.advance(TICK);
    assert_eq!(value(&registry, 1), None);
    drop(owned);
    let owned = register(&node, 1, 11);
    assert_eq!(owned.release(), Ok(()));
    assert_eq!(value(&registry, 1), None);
}

#[test]
fn an_idle_owner_keeps_its_entry_while_it_waits() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let (mut task, mut thread) = (register(&node, 1, 10), register(&node, 2, 20));
    thread.renew_for(Duration::MAX).unwrap();
    let mut inbox = Task::waiting(task.renew_until(std::future::pending::<()>()));
    world.pass(TERM * 20);
    assert!(inbox.run().is_none());
    assert_eq!((value(&registry, 1), value(&registry, 2)), (Some(10), Some(20)));
    drop(registry.revoke(1, TERM));
    assert_eq!(inbox.run().unwrap().unwrap_err().cause, Cause::Revoked);
    assert_eq!(value(&registry, 1), Some(10), "it has time to finish");
    world.pass(TERM);
    assert_eq!(value(&registry, 1), None);
}

#[test]
fn inv_62_a_late_act_of_a_former_owner_changes_nothing() {
    let world = World::new();
    let registry = registry(&world);
    let mut former = register(&registry.provider("former", TERM), 1, 10);
    world.clock.advance(RECLAIMED + TICK); // It hangs, and so does the sweeper.
    let present = register(&registry.provider("present", TERM), 1, 20);
    assert_eq!(former.set(11).unwrap_err().cause, Cause::Expired);
    assert!(former.renew().is_err());
    assert!(former.release().is_err());
    assert_eq!(value(&registry, 1), Some(20));
    assert!(present.set(21).is_ok());
    world.sweep();
    assert_eq!(value(&registry, 1), Some(21));
}

#[test]
fn a_registration_that_is_granted_and_polled_too_late_replaces_no_newer_one() {
    let world = World::new();
    let registry = registry(&world);
    let first = register(&registry.provider("first", TERM), 1, 10);
    let mut slow = Task::waiting(registry.provider("slow", TERM).register(1, 20));
    drop(first); // The lease is granted to the slow one, which does not run.
    world.pass(RECLAIMED + TICK);
    let third = register(&registry.provider("third", TERM), 1, 30);
    assert!(slow.run().is_none(), "it queues again");
    assert_eq!(value(&registry, 1), Some(30));
    drop(third);
    let slow = slow.run().unwrap().unwrap();
    assert_eq!(value(&registry, 1), Some(20));
    drop(slow);
}

#[test]
fn inv_60_an_owner_that_does_not_let_go_in_time_blocks_no_other() {
    let world = World::new();
    let registry = registry(&world);
    let mut owner = register(&registry.provider("one", TERM), 1, 10);
    let mut next = Task::waiting(registry.provider("two", TERM).register(1, 20));
    let mut revoked = Task::new(registry.revoke(1, TERM));
    assert_eq!(owner.renew().unwrap_err().cause, Cause::Revoked);
    // It was asked to let go, and vanishes.
    std::mem::forget(owner);
    world.pass(TERM - TICK);
    assert!(next.run().is_none() && revoked.poll().is_none());
    world.pass(TERM / 8 + TICK * 2);
    let next = next.run().unwrap().unwrap();
    assert_eq!((value(&registry, 1), revoked.poll()), (Some(20), Some(Ok(()))));
    drop(next);
}

#[test]
fn a_search_waits_for_an_owner_and_leaves_nothing_behind() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let mut found = Task::waiting(registry.find(1));
    let mut late = Task::waiting(registry.find(1).timeout(TERM));
    let other = Task::waiting(registry.find(1).timeout(TERM));
    let two = register(&node, 2, 20);
    assert!(found.run().is_none());
    world.pass(TERM + TICK);
    assert_eq!(late.run().unwrap().unwrap_err(), FindError::TimedOut);
    assert_eq!(other.cancel(), 0);
    let one = register(&node, 1, 10);
    assert_eq!(found.run().unwrap().unwrap().value(), &10);
    let mut closed = Task::waiting(registry.find(3));
    drop(registry.close());
    assert_eq!(closed.run().unwrap().unwrap_err(), FindError::Closed);
    assert_eq!(registry.find(1).wait().unwrap().value(), &10);
    assert_eq!(registry.find(4).wait().unwrap_err(), FindError::Closed);
    drop((one, two));
}

#[test]
fn a_registry_that_is_dropped_leaves_no_one_waiting() {
    let world = World::new();
    let registry = registry(&world);
    let mut search = Task::waiting(registry.find(1));
    let mut changes = registry.watch();
    assert!(changes.try_recv().is_some());
    let owned = register(&registry.provider("node", TERM), 2, 20);
    let queued = registry.provider("next", TERM).register(2, 30);
    let mut queued = Task::waiting(queued);
    drop(registry);
    assert!(search.run().is_none(), "an owner can still register it");
    drop(owned);
    drop(queued.run().unwrap());
    drop(queued);
    assert_eq!(search.run().unwrap().unwrap_err(), FindError::Closed);
    assert_eq!(changes.iter().count(), 4);
}

#[test]
fn a_registration_that_is_forgotten_keeps_no_watcher_waiting() {
    let world = World::new();
    let registry = registry(&world);
    let mut changes = registry.watch();
    std::mem::forget(register(&registry.provider("node", TERM), 1, 10));
    let mut search = Task::waiting(registry.find(2));
    drop(registry);
    assert_eq!(search.run().unwrap().unwrap_err(), FindError::Closed);
    world.jump(LIMIT);
    let numbers = Task::new(async { while changes.recv_async().await.is_some() {} });
    assert!({ numbers }.poll().is_some(), "the changes are over");
}

#[test]
fn a_request_that_is_granted_when_the_registry_closes_is_refused_or_registered() {
    let world = World::new();
    let registry = registry(&world);
    let owned = register(&registry.provider("one", TERM), 1, 10);
    let mut next = Task::waiting(registry.provider("two", TERM).register(1, 20));
    drop(owned); // Granted to the next, which has not run yet.
    let mut closed = Task::new(registry.close());
    assert_eq!(next.run().unwrap().unwrap_err(), AcquireError::Closed);
    assert!(closed.poll().is_some() && registry.entries().is_empty());
    assert!(registry.watch().iter().count() == 1 && world.is_empty());
}

#[test]
fn ten_thousand_entries_and_their_searches() {
    const MANY: u64 = 10_000;
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let searches: Vec<_> = (0..MANY).map(|key| Task::waiting(registry.find(key))).collect();
    let owned: Vec<_> = (0..MANY).map(|key| register(&node, key, key * 2)).collect();
    for (key, mut search) in (0..).zip(searches) {
        assert_eq!(search.run().unwrap().unwrap().value(), &(key * 2));
    }
    assert_eq!(registry.entries().len(), 10_000);
    node.end();
    assert!(registry.entries().is_empty());
    drop(owned);
}

#[test]
fn an_owner_that_pauses_before_its_value_is_entered_does_not_come_after_a_later_one() {
    let (world, census) = (World::of(Tier::Distant), Census::new());
    let registry = Registry::<Odd, Odd>::from(world.leases);
    let mut changes = registry.watch();
    let (next, hashes) = (registry.provider("next", TERM), Arc::new(AtomicUsize::new(0)));
    let (counted, odd) = (hashes.clone(), |id| Odd::new(id, &Census::new()));
    // The first hash is for the lease, and the second for the entry.
    census.plan(move |op, _| {
        if op == Op::Hash && counted.fetch_add(1, Ordering::SeqCst) == 1 {
            world.clock.advance(RECLAIMED + TICK);
            drop(next.register(odd(0), odd(2)).if_free().wait().unwrap());
        }
    });
    let slow =
        registry.provider("slow", TERM).register(Odd::new(0, &census), odd(1)).wait().unwrap();
    census.unplan();
    assert!(hashes.load(Ordering::SeqCst) >= 2 && registry.get(&odd(0)).is_none());
    assert_eq!(slow.set(odd(3)).unwrap_err().cause, Cause::Expired);
    let events = std::iter::from_fn(|| changes.try_recv()).map(|change| change.event);
    let values = events.filter_map(|event| match event {
        Event::Set(entry) => Some(entry.value().id),
        _ => None,
    });
    assert_eq!(values.collect::<Vec<_>>(), [2]);
}

#[test]
fn keys_and_values_may_call_back_and_panic() {
    let registry = Registry::<Odd, Odd>::from(World::of(Tier::Distant).leases);
    let (keys, values, may_look) = (Census::new(), Census::new(), Arc::new(AtomicBool::new(false)));
    let (key, value) = (|id| Odd::new(id, &keys), |id| Odd::new(id, &values));
    keys.collide();
    let (own, may, seeks_zero) = (registry.clone(), may_look.clone(), AtomicBool::new(false));
    keys.plan(move |op, id| {
        // Only once, because a look hashes other keys.
        if may.swap(false, Ordering::SeqCst) {
            assert!(own.entries().len() < 100);
        }
        // Key 0 cannot be compared with the stored keys that have its hash.
        if seeks_zero.swap((op, id) == (Op::Hash, 0), Ordering::SeqCst) && op == Op::Eq {
            planned_panic();
        }
    });
    let own = registry.clone();
    values.plan(move |_, id| {
        assert!(own.entries().len() < 100);
        if id == 8 {
            planned_panic();
        }
    });
    let node = registry.provider("node", TERM);
    let mut changes = registry.watch();
    let mut owned = Vec::new();
    for number in 1..=20 {
        may_look.store(true, Ordering::SeqCst);
        owned.push(node.register(key(number), value(number)).wait().unwrap());
        assert!(!may_look.swap(true, Ordering::SeqCst), "the key did not call back");
        assert_eq!(registry.get(&key(number)).unwrap().value().id, number);
    }
    // A key that cannot be compared harms only those who look for it.
    let lookup = || registry.get(&key(0)).is_none();
    assert!(catch_unwind(AssertUnwindSafe(lookup)).is_err());
    may_look.store(true, Ordering::SeqCst);
    assert!(owned[7].set(value(100)).is_ok());
    // The last thread that knows a value drops it.
    let mut read = || while changes.try_recv().is_some() {};
    assert!(catch_unwind(AssertUnwindSafe(&mut read)).is_err(), "one value panics");
    read();
    drop(owned);
    assert!(registry.entries().is_empty());
    let removed = |event: &Event<_, _>| matches!(event, Event::Removed(..));
    let events: Vec<_> = std::iter::from_fn(|| changes.try_recv()).map(|it| it.event).collect();
    assert_eq!(events.iter().filter(|event| removed(event)).count(), 20);
    drop(events);
    values.assert_all_gone();
    keys.unplan();
    values.unplan();
}

/// No other operation has started the thread that ends the search at its time-out.
#[test]
fn a_task_stops_looking_after_its_timeout_also_if_nothing_was_ever_registered() {
    let registry = Registry::<u64, u64>::default();
    let found = pollster::block_on(registry.find(1).timeout(Duration::from_millis(5)));
    assert_eq!(found.unwrap_err(), FindError::TimedOut);
}

#[test]
fn a_request_to_register_gives_up_when_its_time_is_over() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let owned = register(&node, 1, 10);
    let mut late = Task::waiting(node.register(1, 20).timeout(TERM));
    world.pass(TERM + TICK);
    assert_eq!(late.run().unwrap().unwrap_err(), AcquireError::TimedOut);
    assert_eq!(value(&registry, 1), Some(10));
    drop(owned);
}

#[test]
fn an_awaited_find_with_a_zero_timeout_does_not_wait() {
    let registry = Registry::<u64, u64>::from(World::new().leases);
    let found = Task::new(registry.find(1).timeout(Duration::ZERO)).poll();
    assert_eq!(found.unwrap().unwrap_err(), FindError::TimedOut);
}
