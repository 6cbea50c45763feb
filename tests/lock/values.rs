//! The map whose guards hold values.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use leasehold::LockedMap;
use leasehold::lock::{LimitedRequest, LockError, Request, ValueGuard};

use super::fickle::{Fickle, HASHES};
use super::{SECOND, Time, odd};
use crate::support::Task;
use crate::support::channel::channel;
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile, planned_panic};
use crate::support::panics::for_each_panic;
use crate::support::schedules::{for_seeds, rounds};
use crate::support::threads::{spawn, spawn_in};

/// Values are `Odd` too, so that a census counts them.
type Map = LockedMap<Odd, Odd>;
type Guards = Vec<ValueGuard<Odd, Odd>>;

fn id(value: &Option<Odd>) -> Option<u64> {
    value.as_ref().map(|it| it.id)
}

fn ids(map: &Map) -> Vec<u64> {
    let mut ids = Vec::from_iter(map.keys().iter().map(|key| key.id));
    ids.sort_unstable();
    ids
}

#[test]
fn a_guard_is_reported_with_its_call_site_and_a_waiter_times_out() {
    let (time, (sender, reports)) = (Time::new(), channel());
    let map = Map::new().warn_after(SECOND * 4).clock_of(&time.leases);
    let map = map.on_report_with(move |it| _ = sender.send((it.key.id, it.site.line())));
    let (_one, one) = (map.lock(odd(1)).wait(), line!());
    let (_all, all) = (map.lock_all([odd(2)]).wait(), line!());
    let (_tried, tried) = (map.try_lock(odd(3)), line!());
    let mut waiter = Task::waiting(map.lock_all([0, 1].map(odd)).timeout(SECOND));
    assert_eq!(map.lock(odd(1)).max_waiters(1).wait().unwrap_err(), LockError::QueueFull);
    assert_eq!(map.lock(odd(2)).timeout(SECOND / 1000).wait().unwrap_err(), LockError::TimedOut);
    time.pass(2);
    assert_eq!(waiter.run().unwrap().unwrap_err(), LockError::TimedOut);
    time.pass(3);
    assert_eq!(BTreeMap::from_iter(reports.try_iter()), [(1, one), (2, all), (3, tried)].into());
    assert_eq!(ids(&map), [1, 2, 3]);
}

#[test]
fn a_panic_unlocks_and_leaves_the_value() {
    let map = Map::new();
    let work = AssertUnwindSafe(|| {
        let mut guards = map.lock_all([1, 2].map(odd)).wait();
        *guards[0] = Some(odd(7));
        planned_panic()
    });
    assert!(catch_unwind(work).is_err());
    assert_eq!((ids(&map), id(&map.try_lock(odd(1)).unwrap())), (vec![1], Some(7)));
}

#[test]
fn guards_outlive_their_map() {
    let (map, census) = (Map::new(), Census::new());
    let mut guards = map.lock_all([1, 2, 3].map(|id| Odd::new(id, &census))).wait();
    *guards[0] = Some(Odd::new(7, &census));
    *guards.pop().unwrap() = Some(Odd::new(8, &census));
    drop(map);
    let values = spawn(move || Vec::from_iter(guards.iter().map(|it| id(it))));
    assert_eq!(values.join().unwrap(), [Some(7), None]);
    census.assert_all_gone();
}

#[test]
fn values_survive_growth_and_shrinking() {
    let map = LockedMap::<u64, u64>::new();
    let mut held = map.lock(0).wait();
    (1..100_000).for_each(|key| *map.lock(key).wait() = Some(key));
    (1_000..100_000).for_each(|key| assert_eq!(map.lock(key).wait().take(), Some(key)));
    *held = Some(0);
    drop(held);
    assert_eq!(map.len(), 1_000);
    assert!(map.lock_all(map.keys()).wait().iter().map(|it| it.unwrap()).eq(0..1_000));
}

#[test]
fn a_key_that_panics_loses_no_value() {
    for_each_panic(|trial| {
        trial.census.collide();
        let (map, key) = (Map::new(), |id| trial.key(id));
        [1, 2].into_iter().for_each(|id| *map.lock(key(id)).wait() = Some(odd(id)));
        let first = trial.run(|| map.lock(key(2)).wait());
        let mut second = Task::new(async { map.lock_all([3, 2].map(key)).await });
        let early = trial.run(|| second.poll());
        trial.run(|| drop(map.keys()));
        trial.run(|| drop(first));
        if matches!(early, Some(None)) {
            trial.run(|| drop(second.run().expect("it is its turn")));
        }
        trial.run(|| drop((early, second)));
        let inserted = trial.run(|| map.try_lock(key(4)).unwrap()).map(|mut guard| {
            *guard = Some(odd(4));
            trial.run(|| drop(guard));
            4
        });
        let expected = [Some(1), Some(2), None, inserted];
        assert!(ids(&map).iter().eq(expected.iter().flatten()));
        assert_eq!([1, 2, 3, 4].map(|it| id(&map.try_lock(key(it)).unwrap())), expected);
    });
}

/// A mutex around the key's code would deadlock here. The lookup of another key compares it with key 1 first.
#[test]
fn the_map_can_change_during_any_method_of_a_key() {
    for (op, key, found) in [(Op::Eq, 2, Some(2)), (Op::Clone, 3, None), (Op::Drop, 3, None)] {
        let (map, census) = (Arc::new(Map::new()), Census::new());
        census.collide();
        [1, 2].into_iter().for_each(|id| *map.lock(Odd::new(id, &census)).wait() = Some(odd(id)));
        let (shared, first) = (map.clone(), Odd::new(1, &census));
        meanwhile(op, move || assert_eq!(id(&shared.lock(first).wait().take()), Some(1)));
        assert_eq!(id(&map.lock(Odd::new(key, &census)).wait()), found);
        assert!(has_acted() && ids(&map) == [2], "{op:?}");
    }
}

#[test]
fn an_inconsistent_key_gets_no_second_reference_to_a_value() {
    let map = LockedMap::<Fickle, ()>::new();
    let lock = |hash| {
        // The hash is always the same for the values, and new for the lock, which hashes the key next.
        HASHES.set([0, hash]);
        catch_unwind(AssertUnwindSafe(|| map.lock(Fickle).timeout(Duration::ZERO).wait()))
    };
    let _first = lock(1).unwrap().unwrap();
    let payload = lock(2).map(drop).unwrap_err();
    assert!(payload.downcast_ref::<&str>().unwrap().contains("inconsistent"));
}

#[test]
fn threads_and_tasks_move_values_without_loss() {
    let map = LockedMap::<u64, u64>::new();
    *map.lock(0).wait() = Some(0);
    let work = |is_task: bool| {
        for _ in 0..500 {
            let request = map.lock_all([0, 1]);
            let mut both = if is_task { pollster::block_on(request) } else { request.wait() };
            let from = usize::from(both[0].is_none());
            let count = both[from].take().unwrap();
            assert_eq!(both[1 - from].replace(count + 1), None);
            drop(both);
            assert!(map.lock(1).wait().is_none_or(|count| count % 2 == 1));
        }
    };
    thread::scope(|scope| {
        for is_task in [false, false, true, true] {
            spawn_in(scope, move || work(is_task));
        }
    });
    assert_eq!((map.keys(), *map.lock(0).wait()), (vec![0], Some(2_000)));
}

#[test]
fn the_types_cross_threads_with_values_that_are_not_sync() {
    fn shared<T: Send + Sync + Unpin + 'static>() {}
    shared::<(LockedMap<u64, Cell<u8>>, ValueGuard<u64, u8>)>();
    fn sent<T: Send + 'static>() {}
    type Guard = ValueGuard<u64, Cell<u8>>;
    sent::<(Guard, Request<'static, Guard>, LimitedRequest<'static, Vec<Guard>>)>();
}

/// A `BTreeMap`, and the map's guards and requests.
#[derive(Default)]
struct Model<'a> {
    values: BTreeMap<u64, u64>,
    guards: Guards,
    waiters: Vec<Task<'a, Result<Guards, LockError>>>,
}

impl<'a> Model<'a> {
    fn accept(&mut self, guards: Guards) {
        for guard in guards {
            assert!(self.guards.iter().all(|other| other.key() != guard.key()));
            assert_eq!(id(&guard), self.values.get(&guard.key().id).copied());
            self.guards.push(guard);
        }
    }

    fn ask(&mut self, request: impl Future<Output = Result<Guards, LockError>> + 'a) {
        let mut task = Task::new(request);
        match task.poll() {
            Some(guards) => self.accept(guards.unwrap()),
            None => self.waiters.push(task),
        }
    }

    fn run(&mut self, at: usize) {
        if let Some(result) = self.waiters[at].run() {
            self.waiters.remove(at);
            self.accept(result.unwrap_or_default());
        }
    }

    fn write(&mut self, at: usize, value: Option<Odd>) {
        let key = self.guards[at].key().id;
        let old = match id(&value) {
            Some(new) => self.values.insert(key, new),
            None => self.values.remove(&key),
        };
        assert_eq!(id(&std::mem::replace(&mut self.guards[at], value)), old);
    }
}

/// Keys below 8 share a hash.
#[test]
fn the_map_agrees_with_the_model() {
    for_seeds(rounds(50, 20_000), |seed| {
        let (mut rng, time) = (fastrand::Rng::with_seed(seed), Time::new());
        let (keys, values) = (Census::new(), Census::new());
        keys.collide();
        let map = Map::new().clock_of(&time.leases);
        let mut model = Model::default();
        for step in 0..300 {
            let [key, other] = [(); 2].map(|()| Odd::new(rng.u64(4..10), &keys));
            let limit = SECOND * rng.u32(1..9);
            let (guard, waiter) =
                (rng.choice(0..model.guards.len()), rng.choice(0..model.waiters.len()));
            match (rng.u8(..16), guard, waiter) {
                (0, ..) => model.ask(map.lock_all([key, other]).timeout(limit)),
                (1, ..) => model.accept(Vec::from_iter(map.try_lock(key))),
                (2, ..) => time.pass(1),
                (3..6, Some(at), _) => model.write(at, rng.bool().then(|| Odd::new(step, &values))),
                (6..10, Some(at), _) => drop(model.guards.swap_remove(at)),
                (10..13, _, Some(at)) => model.run(at),
                (13, _, Some(at)) => drop(model.waiters.remove(at)),
                _ => {
                    let request = map.lock(key).timeout(limit);
                    model.ask(async { request.await.map(|guard| vec![guard]) });
                }
            }
            let locked = model.guards.iter().map(|it| it.key().id);
            let listed = BTreeSet::from_iter(locked.chain(model.values.keys().copied()));
            assert_eq!((map.len(), ids(&map)), (listed.len(), Vec::from_iter(listed)));
            assert!(model.guards.iter().all(|it| map.is_locked(it.key())));
            assert_eq!(values.alive(), model.values.len());
        }
        model.waiters.clear();
        model.guards.clear();
        model.accept(map.lock_all(map.keys()).timeout(Duration::ZERO).wait().unwrap());
        assert_eq!(model.guards.len(), model.values.len());
        drop(model);
        drop(map);
        values.assert_all_gone();
    });
}
