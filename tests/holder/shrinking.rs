//! `shrink_to_fit` changes no lease, and `memory_bytes` shows what it has given back.

use std::future::pending;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use support::growth::{FIRST_FILLER, GROWS_ONCE, active_level, crowd, growths};
use support::keys::{Census, Odd, Op, has_acted, meanwhile};
use support::schedules::repeats;
use support::threads::spawn_in;
use support::{RECLAIMED, TERM, Task, Tier, World};

const BURST: u64 = 5 * GROWS_ONCE;
/// Whether memory goes back, and is most of what `memory_bytes` counts.
const SHOWS_MEMORY: bool = cfg!(all(target_os = "linux", not(leasehold_tiny)));

#[test]
fn survivors_keep_their_keys_waiters_and_deadlines() {
    super::in_each_world(|world| {
        let burst = crowd(&world.leases, BURST, &|key| key);
        let hung = world.acquire("ann", 1);
        let released = world.acquire("ann", 2);
        let mut heirs = [1, 2].map(|key| Task::waiting(world.holder("bob").acquire(key)));
        drop(burst);

        world.leases.shrink_to_fit();
        assert!(!world.is_free(1) && !world.is_free(2));
        assert!(hung.check().is_ok());

        let token = released.token();
        drop(released);
        assert!(heirs[1].run().unwrap().unwrap().token() > token);
        world.jump(RECLAIMED + TERM / 8);
        assert!(heirs[0].run().unwrap().unwrap().token() > hung.token());
    });
}

/// Nobody asks for these keys, so only a scan of the index can end their leases.
#[test]
fn hung_leases_without_waiters_expire_beside_and_on_purged_lines() {
    const SURVIVORS: u64 = 50;
    let world = World::new();
    let holder = world.holder("ann");
    let take = |key| holder.acquire(key).wait().unwrap();
    let burst = crowd(&world.leases, BURST, &|key| key);
    let _survivors = Vec::from_iter((0..SURVIVORS).map(take));
    drop(burst);
    world.leases.shrink_to_fit();
    world.pass(RECLAIMED + TERM / 8);
    assert_eq!(world.leases.stats().expirations, SURVIVORS);

    let _next_burst = Vec::from_iter((SURVIVORS..SURVIVORS + BURST).map(take));
    world.pass(RECLAIMED + TERM / 8);
    assert_eq!(world.leases.stats().expirations, SURVIVORS + BURST);
}

/// The first leases leave timers behind, which must not act on the later leases in their slots.
#[test]
fn idle_leases_outlast_a_shrink_and_their_successors_get_their_own_limits() {
    const LEASES: u64 = 2_000;
    super::in_each_world(|world| {
        let holder = world.holder("ann");
        let take = |key| holder.acquire(key).wait().unwrap();
        let idle = |key| {
            let mut lease = take(key);
            Task::waiting(async move { lease.renew_until(pending::<()>()).await })
        };
        let mut idlers = Vec::from_iter((0..LEASES).map(idle));
        idlers.drain(20..LEASES as usize - 20);
        world.leases.shrink_to_fit();

        let mut successors = Vec::from_iter((LEASES..2 * LEASES).map(take));
        for lease in &mut successors {
            lease.renew_for(TERM * 3).unwrap();
        }
        let mut pass_terms = |terms: u32| {
            for _ in 0..8 * terms {
                world.pass(TERM / 8);
                assert!(idlers.iter_mut().all(|idler| idler.run().is_none()));
            }
        };
        pass_terms(2);
        assert!(successors.iter().all(|lease| lease.check().is_ok()));
        pass_terms(3);
        assert!((LEASES..2 * LEASES).all(|key| world.is_free(key)));
        assert!(!world.is_free(0) && !world.is_free(LEASES - 1));
    });
}

#[test]
fn the_index_returns_at_once_only_if_few_keys_are_held() {
    let world = World::new();
    let mut burst = crowd(&world.leases, BURST, &|key| key);
    world.leases.shrink_to_fit();
    assert_eq!(active_level(&world.leases), growths(&world.leases));
    assert!((0..BURST).step_by(7).all(|number| !world.is_free(FIRST_FILLER + number)));

    // The tiny index has no cell for the last key. Its line would go on counting the classes of all such keys.
    let survivor = burst.swap_remove(if cfg!(leasehold_tiny) { 0 } else { burst.len() - 1 });
    drop(burst);
    world.leases.shrink_to_fit();
    assert_eq!(active_level(&world.leases), 0);
    assert!(!world.is_free(*survivor.key()));

    // Growth was paused only for the call.
    let _next = crowd(&world.leases, BURST, &|key| BURST + key);
    assert!(active_level(&world.leases) > 0);
}

#[test]
fn each_burst_is_given_back_and_takes_no_more_than_the_first() {
    let world = World::new();
    let holder = world.holder("ann");
    let mut peaks = Vec::new();
    for day in 0..3 {
        let take = |number| holder.acquire(day * BURST + number).wait().unwrap();
        let mut burst = Vec::from_iter((0..BURST).map(take));
        let peak = world.leases.memory_bytes();
        let hung = burst.pop().unwrap();
        drop(burst);

        world.leases.shrink_to_fit();
        let left = world.leases.memory_bytes();
        assert!(!SHOWS_MEMORY || left < peak / 5, "{left} of {peak} bytes are left");
        assert!(!world.is_free(*hung.key()));
        peaks.push(peak);
    }
    assert!(!SHOWS_MEMORY || peaks[2] < peaks[0] + peaks[0] / 10, "{peaks:?}");
}

#[test]
fn many_middling_holders_give_their_slots_back() {
    let world = World::shared();
    let holders = Vec::from_iter((0..20).map(|_| world.holder("ann")));
    let before = world.leases.memory_bytes();
    // Requests that wait need slots, and no room in the table.
    let _held = world.acquire("bob", 0);
    for holder in &holders {
        drop(Vec::from_iter((0..1_000).map(|_| Task::waiting(holder.acquire(0)))));
    }
    let kept = world.leases.memory_bytes() - before;
    world.leases.shrink_to_fit();
    let left = world.leases.memory_bytes() - before;
    assert!(!SHOWS_MEMORY || left + 20 * 50_000 < kept, "{left} of {kept} bytes are left");
}

#[test]
fn a_roster_that_can_give_back_no_page_takes_no_more_memory() {
    let world = World::new();
    let mut survivors = Vec::new();
    // Few keys, so that the index has nothing to give back.
    for first in (0..3).map(|number| 200 * number) {
        let holder = world.holder("ann");
        let keys = first..first + 200;
        let held = Vec::from_iter(keys.map(|key| holder.acquire(key).wait().unwrap()));
        survivors.push(held);
    }
    survivors.iter_mut().for_each(|held| held.retain(|lease| lease.key() % 20 == 0));
    // A key whose line was full is in the table, which takes a spare page to evict it.
    let beside_table = || world.leases.memory_bytes() - world.table.memory_bytes();
    let before = beside_table();
    world.leases.shrink_to_fit();
    let after = beside_table();
    assert!(!SHOWS_MEMORY || after <= before, "{before} bytes before, {after} after");
    assert!(survivors.iter().flatten().all(|lease| lease.check().is_ok()));
}

#[test]
fn a_queue_that_never_empties_does_not_keep_a_burst_of_waiters() {
    const WAITERS: usize = 5_000;
    let world = World::new();
    let held = world.acquire("ann", 0);
    let wait = |_| Task::waiting(world.holder("bob").acquire(0));
    let mut burst = Vec::from_iter((0..WAITERS).map(wait));
    burst.truncate(5);
    drop(burst.drain(1..3));
    world.leases.shrink_to_fit();
    let left = world.leases.memory_bytes();

    // The queue keeps its order, also for those that get the free entries.
    burst.extend((0..5).map(wait));
    drop(held);
    for mut waiter in burst {
        drop(waiter.run().unwrap().unwrap());
    }
    assert!(left < world.leases.memory_bytes() + 16 * WAITERS);
}

/// Each new waiter would otherwise take the entry of the one that has just left, at the end of the burst's.
/// It still does if no call comes in between.
#[test]
fn waiters_that_come_and_go_behind_a_burst_move_to_its_first_entries() {
    const WAITERS: usize = 5_000;
    let world = World::new();
    let _held = world.acquire("ann", 0);
    let wait = |_| Task::waiting(world.holder("bob").acquire(0));
    let mut waiters = Vec::from_iter((0..WAITERS).map(wait));
    waiters.drain(..WAITERS - 5);
    for turn in 0..5 {
        waiters.remove(0);
        world.leases.shrink_to_fit();
        waiters.push(wait(turn));
    }
    world.leases.shrink_to_fit();
    let left = world.leases.memory_bytes();
    drop(waiters);
    assert!(left < world.leases.memory_bytes() + 16 * WAITERS);
}

#[test]
fn permits_expire_after_a_shrink_has_freed_their_shards() {
    let world = World::new();
    let holder = world.holder("ann");
    let permit = |key| holder.permit(key, 1).wait().unwrap();
    drop(Vec::from_iter((0..1_000).map(permit)));
    world.leases.shrink_to_fit();

    world.pass(TERM / 2);
    let _hung = Vec::from_iter((0..100).map(permit));
    let wait = |key| Task::waiting(world.holder("bob").permit(key, 1));
    let mut heirs = Vec::from_iter((0..100).map(wait));
    world.leases.shrink_to_fit();
    world.pass(RECLAIMED + TERM / 8);
    assert!(heirs.iter_mut().all(|heir| heir.is_woken() && heir.run().unwrap().is_ok()));
}

/// The request stalls in `Eq`, where it has its roster slot and no cell, like a thread that sleeps before it queues.
#[test]
fn a_blocked_request_does_not_keep_the_index() {
    let census = Census::new();
    let key = |number| Odd::new(number, &census);
    let world = Rc::new(World::<Odd>::of(Tier::Fast));
    let _held = world.holder("ann").acquire(key(1)).wait().unwrap();
    drop(crowd(&world.leases, BURST, &key));

    let request = world.holder("bob").acquire(key(1)).if_free();
    let stalled = world.clone();
    meanwhile(Op::Eq, move || {
        let peak = stalled.leases.memory_bytes();
        stalled.leases.shrink_to_fit();
        let left = stalled.leases.memory_bytes();
        assert!(!SHOWS_MEMORY || left < peak / 2, "{left} of {peak} bytes are left");
    });
    assert!(request.wait().is_err());
    assert!(has_acted());
}

#[test]
fn no_key_is_granted_twice_beside_bursts_and_two_shrinkers() {
    let world = World::new();
    let holder = world.holder("shared");
    let is_done = AtomicBool::new(false);
    let bursts = |first: u64| {
        for _ in 0..repeats(10) {
            let keys = first..first + GROWS_ONCE;
            let held = Vec::from_iter(keys.clone().map(|key| holder.acquire(key).wait().unwrap()));
            assert!(keys.into_iter().all(|key| holder.acquire(key).if_free().wait().is_err()));
            assert!(held.iter().all(|lease| lease.check().is_ok()));
        }
    };
    thread::scope(|scope| {
        for _ in 0..2 {
            spawn_in(scope, || {
                while !is_done.load(Relaxed) {
                    world.leases.shrink_to_fit();
                    thread::yield_now();
                }
            });
        }
        let workers = [0, GROWS_ONCE].map(|first| scope.spawn(move || bursts(first)));
        let results = workers.map(|worker| worker.join());
        is_done.store(true, Relaxed);
        assert!(results.iter().all(Result::is_ok));
    });
}
