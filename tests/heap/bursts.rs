//! Buffers free the memory of a burst, even if they never become empty.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use leasehold::claims::{Claims, PushOptions};
use leasehold::clock::ManualClock;
use leasehold::flights::Join;
use leasehold::registry::Registry;
use leasehold::{Flights, Pool, Sessions};

use super::heap;
use crate::support::channel::channel;
use crate::support::{TERM, Task, Tier, World, own_process};

const BURST: u64 = 30_000;

/// Asserts that `drain` frees most of the memory that `fill` takes.
#[track_caller]
fn assert_returns(fill: impl FnOnce(), drain: impl FnOnce()) {
    let before = heap();
    fill();
    let peak = heap() - before;
    drain();
    let left = heap() - before;
    assert!(left < peak / 5, "{left} of {peak} bytes are left");
}

fn end_leases(world: &World, count: u64) {
    let me = world.holder("ann");
    (0..count).for_each(|_| drop(me.acquire(1).wait().unwrap()));
}

#[test]
fn a_reader_of_ends_catches_up() {
    own_process!();
    // Threads that take turns get lanes, which are buffers of their own.
    for turns in [0, 40] {
        let world = World::new();
        let mut ends = world.leases.ends();
        for _ in 0..turns {
            end_leases(&world, 1);
            thread::scope(|scope| _ = scope.spawn(|| end_leases(&world, 1)));
        }
        let read = || (1..BURST).for_each(|_| _ = ends.try_recv().unwrap());
        assert_returns(|| end_leases(&world, BURST), read);
    }
}

#[test]
fn a_watcher_catches_up_or_falls_behind() {
    own_process!();
    for catches_up in [true, false] {
        let registry = Registry::<u64, ()>::from(World::new().leases);
        let entry = registry.provider("ann", TERM).register(1, ()).wait().unwrap();
        let mut changes = registry.watch().max_unread(BURST as usize);
        assert_returns(
            || (1..BURST).for_each(|_| entry.set(()).unwrap()),
            || match catches_up {
                true => (1..BURST).for_each(|_| _ = changes.recv().unwrap()),
                false => entry.set(()).unwrap(),
            },
        );
    }
}

#[test]
fn a_shrink_frees_the_tables_of_a_registry() {
    own_process!();
    let leases = World::new().leases;
    let registry = Registry::<u64, ()>::from(leases.clone());
    let node = registry.provider("ann", TERM);
    let mut owned = Vec::from_iter((0..BURST).map(|key| node.register(key, ()).wait().unwrap()));
    // Too many for the tables to shrink by themselves.
    owned.truncate(BURST as usize / 3);
    leases.shrink_to_fit();
    let before = heap();
    registry.shrink_to_fit();
    assert!(before - heap() > BURST as isize * 16);
}

#[test]
fn a_receiver_of_expired_sessions_catches_up() {
    own_process!();
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    let expired = sessions.expired();
    (0..BURST).for_each(|key| _ = sessions.try_insert(key, key, TERM).unwrap());
    sessions.sweep();
    clock.advance(TERM);
    assert_returns(
        || sessions.sweep(),
        || (1..BURST).for_each(|_| _ = expired.try_recv().unwrap()),
    );
}

#[test]
fn a_receiver_frees_the_last_batch_of_expired_sessions() {
    own_process!();
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    let expired = sessions.expired();
    (0..2_000).for_each(|key| _ = sessions.try_insert(key, key, TERM).unwrap());
    clock.advance(TERM);
    sessions.sweep();
    (1..2_000).for_each(|_| _ = expired.try_recv().unwrap());
    let before = heap();
    expired.try_recv().unwrap();
    assert!(heap() < before);
}

/// The claims must still find their items after the memory around them is freed.
#[test]
fn a_job_queue_catches_up_while_items_are_claimed() {
    own_process!();
    let world = World::new();
    let jobs = Claims::<u64, ()>::from(world.leases.clone());
    let worker = jobs.worker("ann", TERM);
    let next = || worker.next().timeout(Duration::ZERO).wait();
    let mut claims = Vec::new();
    // The claims of the first burst live through the second.
    for first in [0, 10_000] {
        assert_returns(
            || (first..first + 5_003).for_each(|key| jobs.push(key, ()).unwrap()),
            || {
                (0..5_000).for_each(|_| next().unwrap().finish().unwrap());
                claims.extend([(); 3].map(|()| next().unwrap()));
                jobs.push_with(5_000, (), PushOptions::new().rerun()).unwrap();
                assert!(next().is_err());
            },
        );
    }
    let [rerun, finished, dropped, buried, published, _hung] = claims.try_into().unwrap();
    rerun.finish().unwrap();
    finished.finish().unwrap();
    drop(dropped);
    buried.bury("poison").unwrap();
    published.finish_with(|| world.jump(2 * TERM)).unwrap();
    assert_eq!(jobs.buried()[0].key, 15_000);
    let again = Vec::from_iter(std::iter::from_fn(|| next().ok()));
    assert_eq!(Vec::from_iter(again.iter().map(|it| *it.key())), [5_000, 5_002, 15_002]);
}

#[test]
fn job_queues_that_share_leases_are_freed() {
    own_process!();
    let leases = World::new().leases;
    let finish_one = |key| {
        let jobs = Claims::<u64, ()>::from(leases.clone());
        jobs.push(key, ()).unwrap();
        jobs.worker("ann", TERM).next().wait().unwrap().finish().unwrap();
        jobs
    };
    drop(finish_one(0));
    let before = heap();
    let queues = RefCell::new(Vec::new());
    assert_returns(
        || queues.borrow_mut().extend((0..5_000).map(finish_one)),
        || drop(queues.take()),
    );
    leases.shrink_to_fit();
    let left = heap() - before;
    assert!(left < 32 << 10, "{left} bytes are left");
}

/// Runs a call, and asserts that it allocates or frees little. One that rebuilds a container of a burst does not.
#[track_caller]
fn small_step<T>(call: impl FnOnce() -> T) -> T {
    let before = heap();
    let result = call();
    let change = heap() - before;
    assert!(change.abs() < 256 << 10, "one call changes the heap by {change} bytes");
    result
}

#[test]
fn delays_that_end_together_cost_no_call_more_and_keep_their_order() {
    own_process!();
    let world = World::new();
    let jobs = Claims::<u64, ()>::from(world.table.clone());
    let worker = jobs.worker("ann", TERM);
    // The odd keys are due first.
    for key in 0..BURST {
        let delay = if key % 2 == 1 { TERM } else { 2 * TERM };
        small_step(|| jobs.push_with(key, (), PushOptions::new().delay(delay)).unwrap());
    }
    world.jump(TERM);
    small_step(|| jobs.push(BURST, ()).unwrap());
    let stats = jobs.stats();
    assert_eq!([stats.ready, stats.delayed], [BURST as usize / 2 + 1, BURST as usize / 2]);
    world.jump(TERM);
    small_step(|| jobs.push(BURST + 1, ()).unwrap());
    let [even, odd] = [0, 1].map(|first| (first..BURST).step_by(2));
    for key in odd.chain([BURST]).chain(even).chain([BURST + 1]) {
        let job = small_step(|| worker.next().timeout(Duration::ZERO).wait().unwrap());
        assert_eq!(*job.key(), key);
        small_step(|| job.finish().unwrap());
    }
}

#[test]
fn a_job_queue_grows_and_shrinks_in_small_steps_while_retries_wait() {
    own_process!();
    let world = World::new();
    let jobs = Claims::<u64, ()>::from(world.table.clone());
    let worker = jobs.worker("ann", TERM);
    let next = || small_step(|| worker.next().timeout(Duration::ZERO).wait());
    let push = |key| jobs.push_with(key, (), PushOptions::new().group(key)).unwrap();
    assert_returns(
        || (0..BURST).for_each(|key| small_step(|| push(key))),
        || {
            while let Ok(job) = next() {
                small_step(|| match job.key() % 100 {
                    99 => job.retry_in(TERM, "later").unwrap(),
                    _ => job.finish().unwrap(),
                });
            }
        },
    );
    assert_eq!(jobs.stats().delayed as u64, BURST / 100);
}

#[test]
fn a_burst_of_permits_is_freed_while_some_stay_in_use() {
    own_process!();
    let world = World::new();
    let me = world.holder("ann");
    // A holder keeps memory for its peak number of leases, so the burst has its own.
    let burst = world.holder("bob");
    let mut kept = Vec::with_capacity(BURST as usize / 200);
    let permits = RefCell::new(Vec::new());
    assert_returns(
        || {
            let burst = burst;
            for key in 0..BURST {
                match key % 200 {
                    199 => kept.push(me.permit(key, 2).wait().unwrap()),
                    _ => permits.borrow_mut().push(burst.permit(key, 2).wait().unwrap()),
                }
            }
        },
        || drop(permits.take()),
    );
    assert!(kept.iter().all(|permit| permit.check().is_ok()));
}

#[test]
fn a_burst_of_closures_is_freed_while_one_stays_queued() {
    own_process!();
    let pool = Pool::new(1, 1_000 * TERM).unwrap();
    let (open, opened) = channel::<()>();
    let running = pool.run(move |_| _ = opened.recv());
    let queued = pool.run(|_| ());
    let runs = RefCell::new(Vec::new());
    assert_returns(
        || runs.borrow_mut().extend((0..BURST).map(|key| pool.run_keyed(key, |_| ()))),
        || drop(runs.take()),
    );
    drop(open);
    running.wait().unwrap();
    queued.wait().unwrap();
}

#[test]
fn a_burst_of_flights_is_freed_while_some_go_on() {
    own_process!();
    let flights = Flights::<u64, ()>::new(&World::new().leases, "ann", TERM);
    let lead = |key| match flights.join(key).unwrap() {
        Join::Leader(leader) => leader,
        Join::Follower(_) => panic!("the key is new"),
    };
    // The holder and the table keep memory for their peak number of leases, so only the difference counts.
    let standing = Vec::from_iter((0..500).map(lead));
    drop(Vec::from_iter((500..BURST).map(lead)));
    let while_some_go_on = heap();
    drop(standing);
    let freed = while_some_go_on - heap();
    // This includes what each stripe keeps for reuse.
    assert!(freed < 2 << 20, "500 flights kept {freed} bytes");
}

#[test]
fn recordings_of_idle_leases_leave_nothing_behind() {
    own_process!();
    let world = World::new();
    let before = heap();
    (0..5_000).for_each(|_| drop(world.leases.record(1)));
    assert!(heap() - before < 100_000, "{} bytes are left", heap() - before);
}

#[test]
fn waits_that_have_ended_do_not_add_up_until_their_next_probe() {
    own_process!();
    let world = World::of(Tier::Distant);
    // The whole test ends before the sweeper's first round, which would find the ended waits too.
    let ann = world.leases.holder("ann", TERM * 10_000);
    let burst = || {
        let wait = |key| {
            let mut lease = ann.acquire(key).wait().unwrap();
            let standby = Task::waiting(ann.acquire(key));
            (Task::waiting(async move { lease.renew_until(pending::<()>()).await }), standby)
        };
        let mut waits = Vec::from_iter((0..300).map(wait));
        for _ in 0..12 {
            world.jump(TERM);
            waits.iter_mut().for_each(|(wait, _)| assert!(wait.run().is_none()));
        }
    };
    let before = heap();
    (0..3).for_each(|_| burst());
    let after_few = heap() - before;
    (0..30).for_each(|_| burst());
    assert!(heap() - before < after_few * 2, "{after_few}, then {}", heap() - before);
}

#[test]
fn a_waker_that_outlives_its_leases_keeps_little() {
    own_process!();
    let outlive = || {
        let world = World::of(Tier::Distant);
        let mut lease = world.acquire("ann", 1);
        let mut waker = None;
        drop(Task::waiting(lease.renew_until(poll_fn(|cx| {
            waker = Some(cx.waker().clone());
            Poll::<()>::Pending
        }))));
        waker
    };
    // The first use of the crate allocates for the whole thread.
    drop(outlive());
    let waker = outlive();
    let with = heap();
    drop(waker);
    let kept = with - heap();
    assert!((1..1_024).contains(&kept), "{kept} bytes");
}
