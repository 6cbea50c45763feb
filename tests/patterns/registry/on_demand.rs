//! `find_or_register`: one request registers, the others find its entry, and none is stranded.

use std::sync::{Arc, Barrier};
use std::time::Duration;
use std::{iter, thread};

use fastrand::Rng;
use leasehold::registry::FoundOrRegistered::{self, Found, Registered};
use leasehold::registry::{Event, FindOrRegister, Registration, Registry};
use leasehold::{AcquireError, LeasedMap};

use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile};
use crate::support::schedules::{for_each_seed, repeats};
use crate::support::{ALL_TIERS, LIMIT, RECLAIMED, TERM, TICK, Task, Tier, World};

type Outcome = Result<FoundOrRegistered<u64, u64>, AcquireError>;

fn registry(world: &World) -> Registry<u64, u64> {
    world.leases.clone().into()
}

fn request(registry: &Registry<u64, u64>, value: u64) -> FindOrRegister<u64, u64> {
    registry.provider(value.to_string(), TERM).find_or_register(1, value)
}

#[track_caller]
fn registered(outcome: Option<Outcome>) -> Registration<u64, u64> {
    match outcome {
        Some(Ok(Registered(owned))) => owned,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn found(outcome: Option<Outcome>) -> u64 {
    match outcome {
        Some(Ok(Found(entry))) => *entry.value(),
        other => panic!("{other:?}"),
    }
}

fn waiters(world: &World) -> usize {
    world.leases.holdings().iter().map(|holding| holding.waiting.len()).sum()
}

#[test]
fn of_thousands_of_requests_one_registers_and_the_others_leave_nothing_behind() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let registry = registry(&world);
        let mut changes = registry.watch();
        // An owner that fails before its entry appears.
        let failed = world.acquire("failed", 1);
        let mut first = Task::waiting(request(&registry, 0));
        let mut others = Vec::from_iter((1..2_000).map(|value| request(&registry, value)));
        // The requests outlive their results.
        let mut tasks = Vec::from_iter(others.iter_mut().map(Task::waiting));
        drop(failed);
        let owned = registered(first.run());
        assert!(tasks.iter_mut().all(|task| found(task.run()) == 0));
        assert_eq!(waiters(&world), 0);
        assert!(tasks.into_iter().all(|task| task.cancel() == 0));
        drop(owned);
        assert!(world.is_empty());
        assert_eq!(iter::from_fn(|| changes.try_recv()).last().unwrap().number, 2);
    }
}

#[test]
fn one_request_replaces_a_hung_owner() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let registry = registry(&world);
        let hung = registered(Some(request(&registry, 0).wait()));
        assert_eq!(found(Some(request(&registry, 1).wait())), 0);
        world.pass(LIMIT);
        let [mut first, mut second] = [2, 3].map(|value| Task::waiting(request(&registry, value)));
        world.pass(RECLAIMED - LIMIT + TICK);
        let owned = registered(first.run());
        assert_eq!(found(second.run()), 2);
        assert!(owned.token() > hung.token() && hung.set(9).is_err());
    }
}

#[test]
fn a_leased_map_passes_the_state_of_a_hung_owner_to_its_successor() {
    let world = World::new();
    let registry = registry(&world);
    let state = LeasedMap::new(&world.leases);
    let hung = registered(Some(request(&registry, 0).wait()));
    state.insert(&hung, "first").unwrap();
    world.pass(RECLAIMED + TICK);
    let owned = registered(Some(request(&registry, 1).wait()));
    assert!(state.insert(&hung, "late").is_err());
    assert_eq!(state.insert(&owned, "second"), Ok(Some("first")));
}

#[test]
fn a_request_that_is_dropped_or_not_polled_after_its_grant_strands_no_other() {
    for tier in ALL_TIERS {
        let world = World::of(tier);
        let registry = registry(&world);
        let failed = world.acquire("failed", 1);
        let [dropped, mut unpolled, mut last] =
            [1, 2, 3].map(|value| Task::waiting(request(&registry, value)));
        drop(failed);
        assert_eq!(dropped.cancel(), 0);
        assert!(last.run().is_none());
        world.pass(RECLAIMED + TICK);
        let _owned = registered(last.run());
        assert_eq!(found(unpolled.run()), 3);
        assert_eq!(waiters(&world), 0);
    }
}

#[test]
fn a_request_does_nothing_until_it_is_polled() {
    let world = World::new();
    let registry = registry(&world);
    let owned = registered(Some(request(&registry, 0).wait()));
    let late = request(&registry, 1);
    drop((owned, registry));
    assert!(world.is_empty());
    assert!(registered(Some(late.wait())).check().is_ok());
}

#[test]
fn overdue_entries_are_replaced_and_not_found() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let all = |value| {
        let one = |key| registered(Some(node.find_or_register(key, value).wait()));
        Vec::from_iter((0..2_000).map(one))
    };
    let _paused = all(0);
    world.pass(RECLAIMED + TICK);
    assert_eq!(registry.entries().len(), 2_000);
    let _restarted = all(1);
    assert_eq!(registry.entries().iter().map(|entry| entry.value()).sum::<u64>(), 2_000);
}

#[test]
fn a_request_fails_only_without_a_valid_entry() {
    let world = World::new();
    let registry = registry(&world);
    let node = registry.provider("node", TERM);
    let _owned = registry.provider("owner", TERM * 9).register(1, 10).wait().unwrap();
    let _without_entry = world.holder("slow").acquire(2).wait().unwrap();
    let error = |task: &mut Task<'_, Outcome>| task.run().unwrap().unwrap_err();

    for limit in [Duration::ZERO, Duration::from_millis(1)] {
        let waited = node.find_or_register(2, 0).timeout(limit).wait();
        assert_eq!(waited.unwrap_err(), AcquireError::TimedOut);
        assert_eq!(found(Some(node.find_or_register(1, 0).timeout(limit).wait())), 10);
        drop(registered(Some(node.find_or_register(3, 0).timeout(limit).wait())));
    }
    let mut timed = Task::waiting(node.find_or_register(2, 0).timeout(TERM / 2));
    world.pass(TERM / 2 - TICK);
    assert!(timed.run().is_none());
    world.pass(2 * TICK);
    assert_eq!(error(&mut timed), AcquireError::TimedOut);
    assert_eq!(waiters(&world), 0);

    let mut ended = Task::waiting(node.find_or_register(2, 0));
    node.end();
    assert_eq!(error(&mut ended), AcquireError::HolderEnded);
    let mut closed = Task::waiting(registry.provider("next", TERM).find_or_register(2, 0));
    drop(registry.close());
    assert_eq!(error(&mut closed), AcquireError::Closed);
    assert_eq!(found(Some(node.find_or_register(1, 0).wait())), 10);
}

#[test]
fn a_rival_that_registers_after_the_first_lookup_is_found() {
    for limit in [Duration::ZERO, TERM] {
        let census = Census::new();
        let registry = Registry::<Odd, Odd>::from(World::of(Tier::Distant).leases);
        let odd = move |id| Odd::new(id, &census);
        let node = registry.provider("node", TERM);
        let request = node.find_or_register(odd(1), odd(10)).timeout(limit);
        let rival = node.register(odd(1), odd(20));
        meanwhile(Op::Clone, || std::mem::forget(rival.wait().unwrap()));
        let outcome = Task::new(request).poll();
        assert!(has_acted());
        assert!(matches!(outcome, Some(Ok(Found(entry))) if entry.value().id == 20));
    }
}

#[test]
fn threads_that_race_for_free_keys_agree_on_one_owner() {
    const THREADS: u64 = 4;
    let keys = repeats(5_000);
    let registry = Registry::<u64, u64>::default();
    let node = registry.provider("node", Duration::from_secs(3_600));
    let start = Arc::new(Barrier::new(THREADS as usize));
    let race = |thread| {
        let (node, start) = (node.clone(), start.clone());
        thread::spawn(move || {
            let one = |key| {
                if key % 16 == 0 {
                    start.wait();
                }
                node.find_or_register(key, thread).wait().unwrap()
            };
            Vec::from_iter((0..keys).map(one))
        })
    };
    let threads = Vec::from_iter((0..THREADS).map(race));
    let outcomes = Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()));
    for key in 0..keys {
        let owner = *registry.get(&key).unwrap().value();
        for (thread, outcomes) in (0..).zip(&outcomes) {
            match &outcomes[key as usize] {
                Found(entry) => assert!(*entry.value() == owner && thread != owner),
                Registered(_) => assert_eq!(thread, owner),
            }
        }
    }
}

/// Requests are made, polled, neglected and dropped at random, while owners leave or hang.
#[test]
fn random_schedules_have_one_owner_per_key_and_strand_no_request() {
    for_each_seed(|seed| {
        let world = World::for_seed(seed);
        let registry = registry(&world);
        let node = registry.provider("node", TERM);
        let mut changes = registry.watch();
        let mut random = Rng::with_seed(seed);
        let mut tasks = Vec::new();
        let mut owners = Vec::new();
        let mut tokens = Vec::new();
        // Returns whether the request is still pending.
        let mut check =
            |key: u64, outcome: Option<Outcome>, owners: &mut Vec<Registration<_, _>>| {
                let mut valid = owners.iter().filter(|it| *it.key() == key && it.check().is_ok());
                let owner = valid.next().map(|owned| owned.token());
                match outcome.map(Result::unwrap) {
                    Some(Found(entry)) => assert_eq!(Some(entry.lease().token()), owner),
                    Some(Registered(owned)) => {
                        assert_eq!(owner, None);
                        tokens.extend(owned.check());
                        owners.push(owned);
                    }
                    None => {
                        assert_eq!(owner, None, "it waits beside a valid entry");
                        return true;
                    }
                }
                false
            };
        for _ in 0..100 {
            match random.usize(..10) {
                0..4 => {
                    let key = random.u64(..2);
                    let mut task = Task::new(node.find_or_register(key, 0));
                    if check(key, task.poll(), &mut owners) {
                        tasks.push((key, task));
                    }
                }
                4..6 => tasks
                    .retain_mut(|(key, it)| random.bool() || check(*key, it.run(), &mut owners)),
                6 => tasks.retain(|_| random.usize(..4) > 0),
                7 => owners.retain(|_| random.bool()),
                _ => world.pass(TERM * random.u32(1..11) / 8),
            }
        }
        // One expiry of a hung owner, or of a neglected grant, serves all that wait.
        for _ in 0..12 {
            tasks.retain_mut(|(key, task)| check(*key, task.run(), &mut owners));
            world.pass(TERM / 8);
        }
        assert!(tasks.is_empty());
        drop(owners);
        assert!(world.is_empty());
        let announced =
            iter::from_fn(|| changes.try_recv()).filter_map(|change| match change.event {
                Event::Set(entry) => Some(entry.lease().token()),
                _ => None,
            });
        assert_eq!(Vec::from_iter(announced), tokens);
    });
}
