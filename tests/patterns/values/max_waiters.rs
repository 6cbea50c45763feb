//! The bound on waiters, for every kind of request.

use std::any::Any;
use std::collections::VecDeque;
use std::future::pending;
use std::sync::Barrier;
use std::thread;

use fastrand::Rng;
use leasehold::grantor::Timing;
use leasehold::leadership::Election;
use leasehold::registry::Registry;
use leasehold::testing::cluster::Cluster;
use leasehold::{AcquireError, Flights, Holder};

use crate::support::schedules::{for_seeds, full};
use crate::support::threads::spawn_in;
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

type Request = Task<'static, Result<Box<dyn Any>, AcquireError>>;

fn erase<T: Any>(request: impl Future<Output = Result<T, AcquireError>> + 'static) -> Request {
    Task::new(async { Ok(Box::new(request.await?) as Box<dyn Any>) })
}

/// Requests of which only one at a time is granted, given a holder and a bound.
const KINDS: [fn(&Holder<u64>, usize) -> Request; 4] = [
    |me, limit| erase(me.acquire(1).max_waiters(limit)),
    |me, limit| erase(me.acquire_all([1]).max_waiters(limit)),
    |me, limit| erase(me.permit(1, 1).max_waiters(limit)),
    |me, limit| erase(me.as_rw().exclusive(1).max_waiters(limit)),
];

fn error(mut request: Request) -> Option<AcquireError> {
    request.poll()?.err()
}

#[test]
fn every_kind_agrees_with_a_bounded_fifo() {
    for_seeds(if full() { 20_000 } else { 200 }, |seed| {
        let (world, mut random) = (World::new(), Rng::with_seed(seed));
        let (me, kind) = (world.holder("ann"), KINDS[seed as usize % KINDS.len()]);
        let (mut held, mut queue) = (None, VecDeque::new());
        for _ in 0..60 {
            match random.u8(..8) {
                0 => held = None,
                1 => {
                    world.jump(RECLAIMED + TICK);
                    held = None;
                }
                2 if !queue.is_empty() => drop(queue.remove(random.usize(..queue.len()))),
                _ => {
                    let limit = [0, 1, 2, 3, usize::MAX][random.usize(..5)];
                    let mut request = kind(&me, limit);
                    match request.poll() {
                        granted if held.is_none() => held = Some(granted.unwrap().unwrap()),
                        Some(rejected) => {
                            assert!(queue.len() >= limit);
                            assert_eq!(rejected.unwrap_err(), AcquireError::QueueFull);
                        }
                        None => {
                            assert!(queue.len() < limit);
                            queue.push_back(request);
                        }
                    }
                }
            }
            held = held.or_else(|| Some(queue.pop_front()?.run().unwrap().unwrap()));
        }
    });
}

#[test]
fn readers_count_with_writers_and_other_kinds_do_not() {
    let world = World::new();
    let me = world.holder("ann");
    let _held = (
        me.as_rw().shared(1).wait().unwrap(),
        me.permit(1, 1).wait().unwrap(),
        world.acquire("ann", 1),
    );
    assert!(me.as_rw().shared(1).max_waiters(0).wait().is_ok(), "it need not queue");
    let _waiting = (
        Task::waiting(me.as_rw().exclusive(1)),
        Task::waiting(me.as_rw().shared(1).max_waiters(2)),
    );
    assert_eq!(me.as_rw().shared(1).max_waiters(2).wait().unwrap_err(), AcquireError::QueueFull);
    Task::waiting(me.permit(1, 1).max_waiters(1));
    Task::waiting(me.acquire(1).max_waiters(1));
    assert!(me.reacquire(1).max_waiters(0).wait().is_ok(), "a takeover does not queue");
}

#[test]
fn a_full_queue_releases_the_other_keys_of_a_request() {
    let world = World::new();
    let _held = world.acquire("ann", 2);
    let all = world.holder("bob").acquire_all([1, 2]).max_waiters(0);
    assert_eq!(all.wait().unwrap_err(), AcquireError::QueueFull);
    assert!(world.is_free(1));
}

#[test]
fn campaigns_registrations_and_flights_are_bounded() {
    let candidate = Election::new().candidate("ann", TERM * 100);
    let _lead = candidate.campaign(0_u64).max_waiters(0).wait().unwrap();
    assert_eq!(
        error(erase(candidate.campaign(0_u64).max_waiters(0))),
        Some(AcquireError::QueueFull)
    );

    let world = World::new();
    let provider = Registry::<u64, u64>::from(world.leases.clone()).provider("ann", TERM);
    let _entry = provider.register(2, 0).wait().unwrap();
    assert_eq!(error(erase(provider.register(2, 0).max_waiters(0))), Some(AcquireError::QueueFull));

    for (limit, admitted, is_held) in [(0, 2, false), (3, 4, false), (3, 4, true)] {
        let _held = is_held.then(|| world.acquire("bob", 1));
        let flights = Flights::<u64, u64>::new(&world.leases, "ann", TERM).max_waiters(limit);
        let call = || flights.run(1, async |_| pending().await);
        let _calls: Vec<_> = (0..admitted).map(|_| Task::waiting(call())).collect();
        assert_eq!(Task::new(call()).poll(), Some(Err(AcquireError::QueueFull)));
    }
}

#[test]
fn racing_threads_fill_a_queue_exactly() {
    for kind in KINDS {
        let (world, barrier) = (World::new(), Barrier::new(4));
        let me = world.holder("ann");
        let _held = kind(&me, 0).poll().unwrap().unwrap();
        let race = || {
            barrier.wait();
            let requests = (0..100).map(|_| kind(&me, 150));
            let queued =
                Vec::from_iter(requests.filter_map(|mut it| it.poll().is_none().then_some(it)));
            barrier.wait();
            queued.len()
        };
        let queued = thread::scope(|scope| {
            [(); 4].map(|()| spawn_in(scope, race)).map(|it| it.join().unwrap())
        });
        assert_eq!(queued.iter().sum::<usize>(), 150);
    }
}

#[test]
fn remote_backends_reject_a_bound() {
    let process = Cluster::<u64>::new(Timing::new(TERM).unwrap(), 0).process();
    let me = process.leases().holder("ann", TERM);
    for request in [
        erase(me.acquire(1).max_waiters(8)),
        erase(me.acquire_all([1, 2]).max_waiters(8)),
        erase(me.permit(1, 2).max_waiters(8)),
        erase(me.as_rw().shared(1).max_waiters(8)),
        erase(me.as_rw().exclusive(1).max_waiters(8)),
    ] {
        assert!(
            matches!(error(request), Some(AcquireError::Failed(why)) if why.contains("`max_waiters`"))
        );
    }
}
