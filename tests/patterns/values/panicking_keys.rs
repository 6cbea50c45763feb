//! Every call that a map or a flight makes to a key's `Hash`, `Eq`, `Clone` or `Drop` panics in one run. Afterwards the
//! key can be leased, no value is lost, and every waiter wakes.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use leasehold::{AcquireError, Flights, Lease, LeasedMap};

use super::{crash, survive};
use crate::support::channel::channel;
use crate::support::keys::Odd;
use crate::support::panics::{Trial, for_each_panic};
use crate::support::threads::spawn_in;
use crate::support::{RECLAIMED, TERM, TICK, TIERS, Task, Tier, World};

type Map = LeasedMap<Odd, u64>;
/// The values of the keys 0, 1 and 2.
type Values = [Option<u64>; 3];

const BEFORE: Values = [Some(10), Some(11), None];

fn filled_map(trial: &Trial, world: &World<Odd>) -> (Map, [Lease<Odd>; 3]) {
    let (map, me) = (Map::new(&world.leases), world.holder("ann"));
    let leases = [0, 1, 2].map(|id| me.acquire(trial.key(id)).wait().unwrap());
    for (lease, value) in leases.iter().zip(BEFORE) {
        map.update(lease, |slot| *slot = value).unwrap();
    }
    (map, leases)
}

/// Asserts that every key can be leased, read and written, and returns the values.
fn drain(trial: &Trial, world: &World<Odd>, map: &Map) -> Values {
    // A lease that was granted during a panic has no guard, and expires.
    world.jump(RECLAIMED + TICK);
    let (me, len) = (world.holder("bob"), map.len());
    let values = [0, 1, 2].map(|id| {
        let lease = me.acquire(trial.key(id)).if_free().wait().unwrap();
        let value = map.get(lease.key()).unwrap();
        assert_eq!(map.remove(&lease), Ok(value));
        value
    });
    assert_eq!((len, map.len()), (values.iter().flatten().count(), 0));
    values
}

#[test]
fn an_operation_of_the_map_takes_effect_completely_or_not_at_all() {
    type Operation = fn(&Map, &[Lease<Odd>; 3]);
    let rotate = |map: &Map, leases: &[Lease<Odd>; 3]| {
        map.update_all(leases, |all| {
            let first = all[0].take();
            *all[2] = std::mem::replace(all[1], first);
        })
        .unwrap();
    };
    let operations: [(Operation, Values); 10] = [
        (|map, [a, ..]| assert_eq!(map.get(a.key()), Ok(Some(10))), BEFORE),
        (|map, [.., c]| assert_eq!(map.read(c.key(), |_| ()), Ok(None)), BEFORE),
        (|map, [a, ..]| assert!(map.contains_key(a.key())), BEFORE),
        (|map, _| assert_eq!(map.keys().len(), 2), BEFORE),
        (|map, [a, ..]| assert_eq!(map.insert(a, 7), Ok(Some(10))), [Some(7), Some(11), None]),
        (|map, [.., c]| assert_eq!(map.insert(c, 7), Ok(None)), [Some(10), Some(11), Some(7)]),
        (|map, [a, ..]| assert_eq!(map.remove(a), Ok(Some(10))), [None, Some(11), None]),
        (|map, [.., c]| assert_eq!(map.remove(c), Ok(None)), BEFORE),
        (|map, [a, ..]| assert_eq!(map.reset(a), Ok(Some(10))), [None, Some(11), None]),
        (rotate, [None, Some(10), Some(11)]),
    ];
    for (number, (operation, after)) in operations.into_iter().enumerate() {
        for_each_panic(|trial| {
            let world = World::of(Tier::Distant);
            let (map, leases) = filled_map(trial, &world);
            let has_returned = trial.run(|| operation(&map, &leases)).is_some();
            let values = drain(trial, &world, &map);
            assert!(values == after || !has_returned && values == BEFORE, "{number}: {values:?}");
        });
    }
}

#[test]
fn retain_and_late_writes_lose_no_value() {
    for tier in TIERS {
        for_each_panic(|trial| {
            let world = World::of(tier);
            let (map, late) = filled_map(trial, &world);
            world.jump(RECLAIMED + TICK);
            trial.run(|| map.insert(&late[1], 7).unwrap_err());
            trial.run(|| map.update_all(&late, |_| unreachable!()).unwrap_err());
            trial.run(|| map.reset(&late[1]).unwrap_err());
            let done =
                trial.run(|| map.retain(&world.holder("cat"), |key, _| key.id != 0).unwrap());
            let values = drain(trial, &world, &map);
            assert!(values == [None, Some(11), None] || done.is_none() && values == BEFORE);
        });
    }
}

#[test]
fn a_poisoned_or_hung_key_can_still_be_reset() {
    for_each_panic(|trial| {
        let world = World::of(Tier::Distant);
        let (map, [a, b, _]) = filled_map(trial, &world);
        let map = map.max_wait(Duration::ZERO);
        survive(|| map.update(&a, |_| crash()));
        trial.run(|| map.insert(&a, 7).unwrap_err());
        trial.run(|| map.reset(&a).unwrap());
        map.read(b.key(), |_| {
            trial.run(|| map.get(b.key()).unwrap_err());
            trial.run(|| map.reset(&b).unwrap());
        })
        .unwrap();
        assert!(map.reset(&a).is_ok() && map.reset(&b).is_ok());
        assert_eq!(drain(trial, &world, &map), [None; 3]);
    });
}

#[test]
fn threads_that_wait_for_a_value_get_it() {
    // Longer than a waiter spins. If it has not queued by then, the run only checks less.
    let linger = || thread::sleep(Duration::from_millis(2));
    for is_waiter_armed in [false, true] {
        for_each_panic(|trial| {
            let world = World::of(Tier::Distant);
            let (map, [lease, ..]) = filled_map(trial, &world);
            let (map, key) = (map.max_wait(Duration::from_secs(60)), lease.key());
            let read = |is_armed, view: &dyn Fn()| {
                let read = || assert_eq!(map.read(key, |value| (view(), *value).1), Ok(Some(10)));
                if is_armed { trial.run(read).unwrap_or(()) } else { read() }
            };
            let (enter, entered) = channel();
            thread::scope(|scope| {
                spawn_in(scope, move || read(!is_waiter_armed, &|| (enter.send(()), linger()).1));
                _ = entered.recv();
                read(is_waiter_armed, &|| ());
            });
            assert_eq!(drain(trial, &world, &map), BEFORE);
        });
    }
}

type Call<'a> = Task<'a, Result<u64, AcquireError>>;

/// Callers of one key, whose fills return 7 once `is_open` is set. A caller is `None` once it has returned or panicked.
struct Callers<'a> {
    trial: &'a Trial,
    flights: &'a Flights<Odd, u64>,
    is_open: &'a Cell<bool>,
    calls: Vec<Option<Call<'a>>>,
}

impl<'a> Callers<'a> {
    fn call(&mut self) {
        let is_open = self.is_open;
        let fill = poll_fn(|cx| {
            if is_open.get() {
                return Poll::Ready(7);
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        let key = self.trial.key(1);
        let call = match self.calls.len() % 2 {
            0 => Some(Task::new(self.flights.run_future(key, fill))),
            _ => {
                let join = self.trial.run(|| self.flights.join(key).unwrap());
                join.map(|join| Task::new(join.run(async move |_| fill.await)))
            }
        };
        self.calls.push(call);
        self.poll(self.calls.len() - 1, Task::poll);
    }

    fn poll(&mut self, at: usize, poll: fn(&mut Call<'a>) -> Option<Result<u64, AcquireError>>) {
        let Some(mut call) = self.calls[at].take() else { return };
        let pending = self.trial.run(move || match poll(&mut call) {
            Some(result) => {
                assert_eq!(result, Ok(7));
                None
            }
            None => Some(call),
        });
        self.calls[at] = pending.flatten();
    }

    fn run_woken(&mut self) {
        (0..self.calls.len()).for_each(|at| self.poll(at, Task::run));
    }

    fn cancel(&mut self, at: usize) {
        let call = self.calls[at].take();
        self.trial.run(|| drop(call));
    }
}

#[test]
fn every_caller_of_a_flight_returns_or_panics_and_later_calls_run() {
    let scripts: [fn(&mut Callers<'_>, &World<Odd>); 5] = [
        |_, _| (),
        |callers, _| callers.cancel(0),
        |callers, _| [2, 1, 0].into_iter().for_each(|at| callers.cancel(at)),
        |_, world| world.jump(RECLAIMED + TICK),
        |callers, _| {
            let key = callers.trial.key(1);
            callers.trial.run(|| callers.flights.forget(&key));
            callers.call();
        },
    ];
    for (tier, script) in TIERS.into_iter().flat_map(|tier| scripts.map(|script| (tier, script))) {
        for_each_panic(|trial| {
            let (world, is_open) = (World::of(tier), &Cell::new(false));
            let flights = &Flights::new(&world.leases, "fetcher", TERM);
            let mut callers = Callers { trial, flights, is_open, calls: Vec::new() };
            (0..3).for_each(|_| callers.call());
            script(&mut callers, &world);
            callers.run_woken();
            is_open.set(true);
            // Each panic can leave a lease without a guard, which must expire first.
            for _ in 0..6 {
                callers.run_woken();
                world.jump(RECLAIMED + TICK);
            }
            assert!(callers.calls.iter().all(Option::is_none), "a caller was not woken");
            assert!(flights.is_empty());
            assert_eq!(Task::new(flights.run(trial.key(1), async |_| 8)).poll(), Some(Ok(8)));
        });
    }
}
