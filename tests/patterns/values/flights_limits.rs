//! `Flights` at the limits of its settings: timeouts in cycles, full flights, large futures and endless terms.

use std::cell::Cell;
use std::future::{Ready, pending, poll_fn, ready};
use std::task::Poll;
use std::time::Duration;

use leasehold::flights::{Join, Turn};
use leasehold::table::LeaseTable;
use leasehold::{AcquireError, Flights, Leases};

use super::returns;
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

type Nested = Flights<u64, Result<u64, AcquireError>>;
const BRIEF: Duration = Duration::from_millis(50);

async fn yield_once() {
    let mut has_yielded = false;
    let once = poll_fn(|cx| {
        cx.waker().wake_by_ref();
        if std::mem::replace(&mut has_yielded, true) { Poll::Ready(()) } else { Poll::Pending }
    });
    once.await;
}

/// How a fill asks for the other fill's key.
#[derive(Clone, Copy, Debug)]
enum Asks {
    Forever,
    Run(Duration),
    Follower,
    /// Without a timeout, in the fill of a third key whose call has one.
    Indirectly,
}

/// Runs the fills of keys 0 and 1, which need each other. A fill returns 7 if its request times out.
fn cycle(asks: [Asks; 2]) -> Vec<Result<u64, AcquireError>> {
    let world = World::new();
    let flights = &Nested::new(&world.leases, "fetcher", TERM);
    let call = |key: u64| {
        flights.run_future(key, async move {
            yield_once().await;
            let other = || flights.run_future(1 - key, ready(Ok(0)));
            let result = match asks[key as usize] {
                Asks::Forever => other().await,
                Asks::Run(limit) => other().timeout(limit).await,
                Asks::Follower => {
                    let Ok(Join::Follower(other)) = flights.join(1 - key) else {
                        panic!("it leads")
                    };
                    let turn = other.timeout(BRIEF).await;
                    turn.map(|turn| if let Turn::Done(it) = turn { it } else { Ok(0) })
                }
                Asks::Indirectly => {
                    flights.run_future(2 + key, async { other().await? }).timeout(BRIEF).await
                }
            };
            if result == Err(AcquireError::TimedOut) { Ok(7) } else { result? }
        })
    };
    let (mut calls, mut results) = (Vec::from([0, 1].map(|key| Task::waiting(call(key)))), vec![]);
    for _ in 0..4 {
        calls.retain_mut(|call| call.run().map(|it| results.push(it.unwrap())).is_none());
        world.jump(BRIEF + TICK);
    }
    results
}

#[test]
fn a_cycle_is_a_deadlock_only_if_none_of_its_waits_has_a_timeout() {
    for timed in [Asks::Run(BRIEF), Asks::Run(Duration::ZERO), Asks::Follower, Asks::Indirectly] {
        for asks in [[timed, timed], [Asks::Forever, timed], [timed, Asks::Forever]] {
            let results = cycle(asks);
            assert!(matches!(results[..], [Ok(7), Ok(0 | 7)]), "{asks:?}: {results:?}");
        }
    }
    for endless in [Asks::Forever, Asks::Run(Duration::MAX)] {
        assert_eq!(cycle([endless; 2]), [Err(AcquireError::Deadlock), Err(AcquireError::Deadlock)]);
    }
}

#[test]
fn a_blocked_thread_relies_only_on_the_timeout_of_its_innermost_wait() {
    let flights = Nested::new(&World::new().leases, "fetcher", TERM);
    let own_key = || flights.run_future(1, ready(Ok(0)));
    let follower = || match flights.join(1) {
        Ok(Join::Follower(follower)) => follower,
        _ => panic!("it leads"),
    };
    let waits: [(&dyn Fn() -> _, _); 4] = [
        (&|| own_key().timeout(TICK).wait().err(), AcquireError::TimedOut),
        (&|| follower().timeout(TICK).wait().err(), AcquireError::TimedOut),
        (&|| own_key().wait().err(), AcquireError::Deadlock),
        (&|| follower().wait().err(), AcquireError::Deadlock),
    ];
    for (wait, expected) in waits {
        // This timeout cannot interrupt a fill that blocks.
        let inner = flights.run_future(2, async { Err(wait().unwrap()) }).timeout(TERM);
        assert_eq!(flights.run_future(1, async { inner.await? }).wait(), Ok(Err(expected)));
    }
}

#[test]
fn forget_makes_room_in_a_flight_that_waits_for_its_lease_and_adds_no_fill() {
    for has_leader in [false, true] {
        let (world, fills) = (World::new(), Cell::new(0));
        let flights = Flights::<u64, u64>::new(&world.leases, "fetcher", TERM).max_waiters(1);
        let held = (!has_leader).then(|| world.acquire("bob", 1));
        let leader = has_leader.then(|| flights.join(1).unwrap());
        let call = || flights.run_future(1, async { fills.replace(fills.get() + 1) });
        let mut calls = Vec::new();
        for _ in 0..10 {
            flights.forget(&1);
            calls.extend([Task::waiting(call()), Task::waiting(call())]);
            // An earlier caller that leaves makes no room.
            if calls.len() > 2 {
                calls.remove(0);
            }
            assert_eq!(Task::new(call()).poll(), Some(Err(AcquireError::QueueFull)));
        }
        drop((held, leader));
        assert!(calls.iter_mut().all(|call| call.run() == Some(Ok(0))));
        assert_eq!((fills.get(), flights.len()), (1, 0));
    }
}

#[test]
fn join_fixes_the_leader_at_the_call_and_run_at_the_first_poll() {
    let world = World::new();
    let flights = Flights::<u64, u64>::new(&world.leases, "fetcher", TERM);
    let [_first, second] = [1, 2].map(|value| flights.run(1, returns(value)));
    assert_eq!(Task::new(second).poll(), Some(Ok(2)));
    let [_first, second] = [1, 2].map(|value| flights.join(1).unwrap().run(returns(value)));
    let mut second = Task::waiting(second);
    world.jump(RECLAIMED + TICK);
    assert_eq!(second.run(), Some(Ok(2)));
}

#[test]
fn a_call_stores_its_future_once() {
    fn size(call: impl Future + Send) -> usize {
        size_of_val(&call)
    }
    let flights = Flights::<u64, [u8; 1]>::new(&World::new().leases, "fetcher", TERM);
    let large = async {
        let buffer = [0; 4_096];
        yield_once().await;
        [std::hint::black_box(&buffer)[0]]
    };
    let (own, total) = (size_of_val(&large), size(flights.run_future(1, large)));
    assert!(total < own + 512, "{total} bytes for a future of {own}");
}

#[test]
fn only_a_leader_starts_its_future_and_it_drops_that_before_the_lease() {
    struct Probe<'a>(&'a World, &'a Cell<Option<bool>>);
    impl Drop for Probe<'_> {
        fn drop(&mut self) {
            self.1.set(Some(self.0.is_free(1)));
        }
    }
    struct NeverStarted;
    impl IntoFuture for NeverStarted {
        type Output = u64;
        type IntoFuture = Ready<u64>;
        fn into_future(self) -> Ready<u64> {
            panic!("a follower has started its fill")
        }
    }
    let (world, was_free) = (World::new(), Cell::new(None));
    let flights = Flights::<u64, u64>::new(&world.leases, "fetcher", TERM);
    let probe = Probe(&world, &was_free);
    let leader = Task::waiting(flights.run_future(1, async move {
        let _probe = probe;
        pending().await
    }));
    drop(Task::waiting(flights.run_future(1, NeverStarted)));
    drop(leader);
    assert_eq!((was_free.get(), world.is_free(1)), (Some(false), true));
}

#[test]
fn an_endless_term_saturates() {
    const DAY: Duration = Duration::from_secs(24 * 3_600);
    assert_eq!(Flights::<u64, u64>::with_term(Duration::MAX).run(1, returns(7)).wait(), Ok(7));
    let world = World::new();
    let flights = Flights::<u64, u64>::new(&world.leases, "fetcher", DAY * 11);
    let Ok(Join::Leader(leader)) = flights.join(1) else { panic!("it does not lead") };
    world.jump(DAY * 10);
    assert!(leader.lease().check().is_ok());

    let table = LeaseTable::builder().clock(world.clock).max_term(TERM).sweep_by_hand();
    let leases = Leases::from(table.build().unwrap());
    let run = |term| Flights::<u64, u64>::new(&leases, "fetcher", term).run(1, returns(7)).wait();
    assert_eq!(run(Duration::MAX), Ok(7));
    assert!(matches!(run(DAY), Err(AcquireError::Failed(_))), "a finite term was shortened");
}
