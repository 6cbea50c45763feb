//! `Flights`.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::{Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use leasehold::flights::Run;
use leasehold::grantor::Timing;
use leasehold::testing::cluster::Cluster;
use leasehold::{AcquireError, Flights, LeasedMap, Leases};

use super::{crash, returns, survive};
use crate::support::channel::{Sender, channel};
use crate::support::threads::{spawn, spawn_in};
use crate::support::{RECLAIMED, TERM, TICK, Task, World};
use crate::waiting::wait_for;

type Call<'a> = Task<'a, Result<u64, AcquireError>>;

/// Flights whose fills count themselves, and return their number once `is_open` is set.
struct Source {
    world: World,
    flights: Flights<u64, u64>,
    fills: Cell<u64>,
    is_open: Cell<bool>,
}

impl Source {
    fn new() -> Self {
        let world = World::new();
        let flights = Flights::new(&world.leases, "fetcher", TERM);
        Self { world, flights, fills: Cell::new(0), is_open: Cell::new(false) }
    }

    async fn fill(&self) -> u64 {
        self.fills.set(self.fills.get() + 1);
        let number = self.fills.get();
        poll_fn(|_| if self.is_open.get() { Poll::Ready(number) } else { Poll::Pending }).await
    }

    fn run(&self) -> Run<'_, u64, impl Future<Output = Result<u64, AcquireError>>> {
        self.flights.run(1, async |_| self.fill().await)
    }

    fn call(&self) -> Call<'_> {
        Task::waiting(self.run())
    }

    fn calls(&self, count: usize) -> Vec<Call<'_>> {
        (0..count).map(|_| self.call()).collect()
    }

    /// Lets the first call take over and finish, and asserts that the others are woken with its result.
    fn assert_one_takes_over(&self, mut calls: Vec<Call<'_>>) {
        assert!(calls.iter_mut().all(|call| call.run().is_none()));
        assert_eq!(self.fills.get(), 2);
        self.is_open.set(true);
        assert_eq!(calls[0].poll(), Some(Ok(2)));
        assert!(calls[1..].iter_mut().all(|call| call.run() == Some(Ok(2))));
        assert_eq!(self.fills.get(), 2);
    }
}

#[test]
fn an_error_reaches_every_caller_at_once() {
    let world = World::new();
    let flights = Nested::new(&world.leases, "fetcher", TERM);
    let fail = async || {
        tokio::task::yield_now().await;
        Err(AcquireError::Unreachable)
    };
    let mut calls: Vec<_> =
        (0..100).map(|_| Task::waiting(flights.run(1, async |_| fail().await))).collect();
    assert_eq!(calls[0].poll(), Some(Ok(Err(AcquireError::Unreachable))));
    assert!(
        calls[1..].iter_mut().all(|call| call.run() == Some(Ok(Err(AcquireError::Unreachable))))
    );
    assert_eq!(flights.run(1, async |_| Ok(())).wait(), Ok(Ok(())), "it is not cached");
}

#[test]
fn waiters_that_are_never_polled_delay_nobody() {
    let source = Source::new();
    let (leader, _stalled, calls) = (source.call(), source.calls(5), source.calls(2));
    leader.cancel();
    source.assert_one_takes_over(calls);
    assert!(source.world.is_free(1));
}

#[test]
fn a_fill_that_renews_its_lease_is_not_replaced() {
    let source = Source::new();
    let mut leader = Task::waiting(source.flights.run(1, async |lease| {
        lease.renew_for(TERM * 10).unwrap();
        source.fill().await
    }));
    let mut waiter = source.call();
    source.world.pass(TERM * 10);
    assert_eq!((waiter.run(), source.fills.get()), (None, 1));
    source.is_open.set(true);
    assert_eq!((leader.poll(), waiter.run()), (Some(Ok(1)), Some(Ok(1))));
}

#[test]
fn a_timeout_drops_the_fill_even_if_the_future_is_kept() {
    let source = Source::new();
    let mut timed = Box::pin(source.run().timeout(TERM / 2));
    let (mut leader, calls) = (Task::waiting(timed.as_mut()), source.calls(2));
    source.world.jump(TERM / 2 - TICK);
    assert_eq!(leader.run(), None);
    source.world.jump(TICK * 2);
    assert_eq!(leader.run(), Some(Err(AcquireError::TimedOut)));
    for limit in [Duration::ZERO, Duration::from_millis(1)] {
        let stalled = source.flights.run(2, async |_| pending().await).timeout(limit);
        assert_eq!(stalled.wait(), Err(AcquireError::TimedOut));
    }
    source.assert_one_takes_over(calls);
}

#[test]
fn closing_fails_the_waiters_and_lets_the_leader_finish() {
    let source = Source::new();
    let (mut leader, mut calls) = (source.call(), source.calls(3));
    drop(source.world.leases.close());
    assert!(calls.iter_mut().all(|call| call.run() == Some(Err(AcquireError::Closed))));
    source.is_open.set(true);
    assert_eq!(leader.poll(), Some(Ok(1)));
}

#[test]
fn a_blocked_thread_is_replaced_by_another() {
    let world = World::new();
    let flights = &Flights::<u64, u64>::new(&world.leases, "fetcher", TERM);
    let ((entered, has_entered), (resume, resumed)) = (channel(), channel());
    thread::scope(move |scope| {
        let hung = spawn_in(scope, move || {
            let fill = flights.run(1, async |_| {
                entered.send(()).unwrap();
                resumed.recv().unwrap()
            });
            fill.wait()
        });
        has_entered.recv().unwrap();
        let next = spawn_in(scope, || flights.run(1, returns(2)).wait());
        // A jump in the middle of its request could leave it with a lease that has expired too.
        wait_for("a waiter", || world.leases.stats().waiting > 0);
        world.jump(RECLAIMED + TICK);
        assert_eq!(next.join().unwrap(), Ok(2));
        resume.send(1).unwrap();
        assert_eq!(hung.join().unwrap(), Ok(2));
    });
}

#[test]
fn threads_never_overlap_their_fills_or_get_an_old_result() {
    let world = World::new();
    let (flights, edges) = (Flights::new(&world.leases, "fetcher", TERM), AtomicU64::new(0));
    // `edges` is odd during a fill.
    let fill = || {
        let start = edges.fetch_add(1, SeqCst);
        thread::yield_now();
        assert_eq!(edges.fetch_add(1, SeqCst), start + 1);
        start + 2
    };
    thread::scope(|scope| {
        for _ in 0..4 {
            spawn_in(scope, || {
                let mut last = 0;
                for _ in 0..200 {
                    let result = flights.run(1, async |_| fill()).wait().unwrap();
                    assert!(result > std::mem::replace(&mut last, result));
                }
            });
        }
    });
    assert!(flights.is_empty() && world.is_free(1));
}

#[test]
fn with_remote_leases_one_process_fills_at_a_time() {
    let cluster = Cluster::<u64>::new(Timing::new(TERM).unwrap(), 0);
    let processes = [(); 2].map(|()| cluster.process());
    let [near, far] =
        processes.each_ref().map(|it| Flights::<u64, u64>::new(it.leases(), "fetcher", TERM));
    let limit = Duration::from_millis(20);
    let meanwhile =
        near.run(1, async |_| far.run(1, returns(2)).timeout(limit).wait().unwrap_or(0));
    assert_eq!(meanwhile.wait(), Ok(0));
    assert_eq!(far.run(1, returns(2)).wait(), Ok(2));
}

#[test]
fn a_slow_fill_runs_at_most_three_times_and_can_store_its_result() {
    for eighths in [10, 12, 19] {
        let world = World::new();
        let (flights, cache) =
            (Flights::new(&world.leases, "ann", TERM), LeasedMap::new(&world.leases));
        let (now, fills) = (Cell::new(0), Cell::new(0));
        let call = || {
            flights.run(1, async |lease| {
                fills.set(fills.get() + 1);
                let end = now.get() + eighths;
                poll_fn(|_| if now.get() >= end { Poll::Ready(()) } else { Poll::Pending }).await;
                u64::from(cache.insert(lease, 1_u64).is_ok())
            })
        };
        let mut calls = Vec::from_iter((0..100).map(|_| Task::waiting(call())));
        let mut stored = 0;
        for _ in 0..=2 * eighths + 1 {
            world.pass(TERM / 8);
            now.set(now.get() + 1);
            calls.retain_mut(|call| call.poll().map(|it| stored += it.unwrap()).is_none());
        }
        assert!(calls.is_empty() && fills.get() <= 3 && stored >= 98, "{fills:?}, {stored}");
    }
}

#[test]
fn hung_fills_after_a_slow_one_are_still_replaced() {
    let source = Source::new();
    let (mut slow, mut calls) = (source.call(), source.calls(4));
    let mut pass = |time| {
        for _ in 0..time {
            source.world.pass(TERM / 8 + TICK);
            assert!(calls.iter_mut().all(|call| call.run().is_none()));
        }
        source.fills.get()
    };
    assert_eq!(pass(12), 2);
    source.is_open.set(true);
    assert_eq!(slow.poll(), Some(Ok(1)));
    source.is_open.set(false);
    // The second fill began at 10 eighths, and gets 24. The third gets only a term.
    assert_eq!(pass(22), 2);
    let third = (0..6).find(|_| pass(1) == 3);
    assert!(third.is_some());
    assert_eq!(pass(10), 4);
}

#[test]
fn callers_after_many_invalidations_share_the_next_fill() {
    let source = Source::new();
    let mut stale = source.call();
    let calls = (0..20).map(|_| (source.flights.forget(&1), source.call()).1).collect();
    source.is_open.set(true);
    assert_eq!(stale.poll(), Some(Ok(1)));
    source.is_open.set(false);
    source.assert_one_takes_over(calls);
}

/// Sends its number when it is woken.
struct Numbered(usize, Sender<usize>);

impl Wake for Numbered {
    fn wake(self: Arc<Self>) {
        self.1.send(self.0).unwrap();
    }
}

#[test]
fn waiters_and_watchers_are_woken_in_arrival_order() {
    fn order<'a, T>(wait: impl Fn() -> Task<'a, T>, wake: impl FnOnce()) -> Vec<usize> {
        let (woken, order) = channel();
        let arrive = |number| {
            let (mut task, waker) =
                (wait(), Waker::from(Arc::new(Numbered(number, woken.clone()))));
            assert!(task.poll_with(&waker).is_none());
            task
        };
        let mut tasks = Vec::from_iter((0..4).map(arrive));
        tasks.drain(..2);
        tasks.extend((4..7).map(arrive));
        wake();
        order.try_iter().collect()
    }
    let source = Source::new();
    let leader = source.call();
    assert_eq!(order(|| source.call(), || drop(leader)), [2, 3, 4, 5, 6]);
    let lease = source.world.acquire("ann", 2);
    let watch = lease.watch();
    assert_eq!(order(|| Task::new(watch.ended()), || drop(lease)), [2, 3, 4, 5, 6]);
}

#[test]
fn a_waiter_is_overtaken_only_once_unless_it_stalls() {
    for stalls in [false, true] {
        let source = Source::new();
        let [leader, mut oldest, mut other, mut overtaker] = [(); 4].map(|()| source.call());
        leader.cancel();
        assert_eq!([overtaker.run(), other.run(), oldest.run()], [None, None, None]);
        overtaker.cancel();
        let mut newcomer = source.call();
        assert_eq!((other.poll(), source.fills.get()), (None, 2));
        source.is_open.set(true);
        if stalls {
            source.world.jump(Duration::from_millis(100) + TICK);
            assert_eq!(other.run(), Some(Ok(3)));
        }
        assert_eq!([oldest.run(), newcomer.run()], [Some(Ok(3)), Some(Ok(3))]);
    }
}

#[test]
fn a_new_call_takes_over_a_full_flight_that_has_stalled() {
    for has_taken_over in [false, true] {
        let mut source = Source::new();
        source.flights = source.flights.max_waiters(2);
        let mut stalled = source.calls(3);
        if has_taken_over {
            // The waiters then stall before they have asked for the next lease.
            stalled.remove(0);
            assert_eq!(stalled[0].run(), None);
            stalled.push(source.call());
        }
        let call = || Task::new(source.flights.run(1, returns(7))).poll();
        source.world.pass(TERM);
        assert_eq!(call(), Some(Err(AcquireError::QueueFull)));
        source.world.pass(TERM / 4 + TICK);
        assert_eq!(call(), Some(Ok(7)));
        assert!(stalled.iter_mut().all(|call| call.run() == Some(Ok(7))));
    }
}

#[test]
fn a_fill_that_parks_its_thread_loses_no_wake_up() {
    let flights = Flights::<u64, u64>::new(&World::new().leases, "fetcher", TERM);
    let mut is_woken = false;
    let fill = poll_fn(move |cx| {
        if std::mem::replace(&mut is_woken, true) {
            return Poll::Ready(7);
        }
        cx.waker().wake_by_ref();
        // As a `std` channel does.
        thread::park_timeout(Duration::ZERO);
        Poll::Pending
    });
    let (done, result) = channel();
    spawn(move || _ = done.send(flights.run(1, async |_| fill.await).wait()));
    assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(Ok(7)));
}

#[test]
fn a_hung_fill_fails_after_the_grace_of_a_shutdown() {
    let grace = Duration::from_secs(1);
    let close = |leases: &Leases<u64>| drop(leases.close());
    let revoke_all = |leases: &Leases<u64>| drop(leases.revoke_all(grace));
    let revoke = |leases: &Leases<u64>| drop(leases.revoke(1, grace));
    type Step<'a> = &'a dyn Fn(&Leases<u64>);
    let shutdowns: [(Duration, [Step<'_>; 2]); 4] = [
        (TICK, [&close, &revoke_all]),
        (TERM * 9, [&close, &revoke_all]),
        (TICK, [&revoke_all, &close]),
        (TICK, [&close, &revoke]),
    ];
    for (hung_for, steps) in shutdowns {
        let source = Source::new();
        let mut hung = source.call();
        source.world.jump(hung_for);
        for step in steps {
            step(&source.world.leases);
            assert_eq!(hung.run(), None);
        }
        source.world.jump(grace - TICK);
        assert_eq!(hung.run(), None);
        source.world.jump(TICK * 2);
        assert_eq!(hung.run(), Some(Err(AcquireError::Closed)));
    }
}

#[test]
fn neither_closing_nor_revoking_alone_drops_a_slow_fill() {
    for closes in [false, true] {
        let source = Source::new();
        let (mut slow, leases) = (source.call(), &source.world.leases);
        drop(if closes { leases.close() } else { leases.revoke_all(TICK) });
        source.world.pass(TERM * 2);
        assert_eq!(slow.run(), None);
        source.is_open.set(true);
        assert_eq!(slow.poll(), Some(Ok(1)));
    }
}

type Nested = Flights<u64, Result<(), AcquireError>>;

/// Calls one of `cycle`, whose fill needs the next.
fn cyclic<'a>(
    cycle: &'a [(&Nested, u64)],
    at: usize,
) -> Pin<Box<dyn Future<Output = Result<(), AcquireError>> + 'a>> {
    let fill = async move {
        tokio::task::yield_now().await;
        cyclic(cycle, (at + 1) % cycle.len()).await
    };
    Box::pin(async move { cycle[at].0.run_future(cycle[at].1, fill).await? })
}

#[test]
fn fills_that_need_themselves_or_each_other_fail() {
    let worlds = [World::new(), World::new()];
    let [one, other] = &worlds.each_ref().map(|it| Nested::new(&it.leases, "fetcher", TERM));
    let nodes = [(one, 1), (one, 2), (other, 1), (other, 3)];
    for (length, callers, has_expired) in (1..=4)
        .flat_map(|n| (1..=n).flat_map(move |callers| [(n, callers, false), (n, callers, true)]))
    {
        let cycle = &nodes[..length];
        let mut calls = Vec::from_iter((0..callers).map(|at| Task::waiting(cyclic(cycle, at))));
        if has_expired {
            worlds.iter().for_each(|world| world.jump(RECLAIMED + TICK));
        }
        for _ in 0..10 {
            calls.retain_mut(|call| {
                call.run().map(|it| assert_eq!(it, Err(AcquireError::Deadlock))).is_none()
            });
        }
        assert!(calls.is_empty() && one.is_empty() && other.is_empty(), "{length}, {callers}");
    }
}

#[test]
fn a_fill_whose_lease_has_expired_cannot_lead_its_own_flight_again() {
    let world = World::new();
    let flights = Nested::new(&world.leases, "fetcher", TERM);
    let outer = flights.run(1, async |_| {
        world.jump(RECLAIMED + TICK);
        flights.run(1, async |_| Ok(())).wait()?
    });
    assert_eq!(outer.wait(), Ok(Err(AcquireError::Deadlock)));
}

#[test]
fn a_fill_that_has_got_what_it_waited_for_is_in_no_cycle() {
    let source = Source::new();
    let (flights, mut first) = (&source.flights, source.call());
    let needs = |key, other| {
        flights.run(key, async move |_| flights.run(other, returns(0)).await.unwrap() + 10)
    };
    let mut outer = Task::waiting(needs(2, 1));
    source.is_open.set(true);
    assert_eq!(first.poll(), Some(Ok(1)));
    let mut reverse = Task::waiting(needs(1, 2));
    assert_eq!((outer.run(), reverse.run()), (Some(Ok(11)), Some(Ok(21))));
}

/// moka-rs/moka#240: a leader that was no longer polled blocked its key forever.
#[test]
fn moka_240_a_stalled_leader_is_replaced_within_its_term() {
    let source = Source::new();
    let (mut stalled, mut calls) = (source.call(), source.calls(3));
    source.world.pass(TERM);
    assert!(calls.iter_mut().all(|call| call.run().is_none()) && source.fills.get() == 1);
    source.world.pass(TERM / 4 + TICK);
    source.assert_one_takes_over(calls);
    assert_eq!(stalled.run(), Some(Ok(2)));
}

/// PureWhiteWu/async_singleflight#12: dropping the leader failed its waiters.
#[test]
fn async_singleflight_12_a_dropped_leader_is_replaced_by_one_waiter() {
    let source = Source::new();
    let (leader, calls) = (source.call(), source.calls(99));
    leader.cancel();
    source.assert_one_takes_over(calls);
}

/// moka-rs/moka#43: a panic in the leader's closure also made the waiters panic.
#[test]
fn moka_43_only_the_leader_sees_its_panic() {
    let source = Source::new();
    let mut leader = Task::waiting(source.flights.run(1, async |_| {
        source.fill().await;
        crash()
    }));
    let calls = source.calls(3);
    source.is_open.set(true);
    assert_eq!(survive(|| leader.poll()), None);
    source.is_open.set(false);
    source.assert_one_takes_over(calls);
}

/// huggingface/xet-core#447: a flight whose callers were all dropped stayed in the map.
#[test]
fn xet_core_447_dropped_callers_leave_nothing() {
    let source = Source::new();
    let calls = source.calls(10);
    assert_eq!(source.flights.len(), 1);
    assert_eq!(calls.into_iter().map(Task::cancel).sum::<usize>(), 0);
    assert!(source.flights.is_empty() && source.world.is_free(1));
    source.is_open.set(true);
    assert_eq!(source.run().wait(), Ok(2));
}

/// google/guava#1881: a value that was loading during an invalidation was cached afterwards.
#[test]
fn guava_1881_an_invalidation_during_a_fill_leaves_no_stale_value() {
    for hangs in [false, true] {
        let source = Source::new();
        let (cache, me) = (LeasedMap::new(&source.world.leases), source.world.holder("writer"));
        let mut stale = Task::waiting(source.flights.run(1, async |lease| {
            let value = source.fill().await;
            cache.insert(lease, value).map_or(0, |_| value)
        }));
        let mut invalidation = Task::waiting(async {
            source.flights.forget(&1);
            cache.remove(&me.acquire(1).await.unwrap()).unwrap()
        });
        let mut later = source.call();
        source.is_open.set(true);
        if hangs {
            source.world.jump(RECLAIMED + TICK);
            assert_eq!((invalidation.run(), stale.poll()), (Some(None), Some(Ok(0))));
        } else {
            assert_eq!((stale.poll(), invalidation.run()), (Some(Ok(1)), Some(Some(1))));
        }
        assert_eq!((cache.get(&1), later.run()), (Ok(None), Some(Ok(2))));
    }
}
