//! Several leases at once: a request gets all of them or none, in whatever order it names them.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::{LeaseTable, Revoke};
use leasehold::{AcquireAll, AcquireError, Lease, Leases};

use crate::support::erased::{AnyHash, mix, on_clock};
use crate::support::hazards::eventually;
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

#[test]
fn leases_come_in_the_order_in_which_their_keys_were_first_named() {
    let world = World::shared();
    let me = world.holder("ann");
    for keys in
        [vec![], vec![1_u64], vec![3, 1, 2], vec![2, 2, 1, 2, 3, 1], (0..50).rev().collect()]
    {
        let mut named: Vec<u64> = Vec::new();
        for key in &keys {
            if !named.contains(key) {
                named.push(*key);
            }
        }
        let polled = Task::new(me.acquire_all(keys.clone())).poll().unwrap().unwrap();
        drop(polled);
        let leases = me.acquire_all(keys).wait().unwrap();
        assert_eq!(leases.iter().map(|lease| *lease.key()).collect::<Vec<_>>(), named);
        assert!(leases.iter().all(|lease| lease.remaining() >= TERM));
        assert_eq!(world.table.len(), named.len());
        drop(leases);
        assert!(world.is_empty());
    }
}

/// Requests an array of keys while they are free, and then while each one in turn is held.
fn assert_listed_order<const N: usize>(keys: [u64; N]) {
    let listed = |leases: [Lease<u64>; N]| leases.map(|lease| *lease.key());
    for world in [World::new(), World::shared()] {
        let me = world.holder("bob");
        assert_eq!(listed(me.acquire_array(keys).wait().unwrap()), keys);
        assert_eq!(listed(Task::new(me.acquire_array(keys)).poll().unwrap().unwrap()), keys);
        for key in keys {
            let held = world.acquire("ann", key);
            let mut task = Task::new(me.acquire_array(keys));
            assert!(task.poll().is_none());
            // Only the lower keys are held meanwhile, or two requests could deadlock.
            assert!(keys.iter().all(|other| world.is_free(*other) == (*other > key)));
            drop(held);
            assert_eq!(listed(task.poll().unwrap().unwrap()), keys);

            let held = world.acquire("ann", key);
            std::thread::scope(|scope| {
                let waiter = scope.spawn(|| me.acquire_array(keys).wait().unwrap());
                eventually("the thread queues", || is_waited_for(&world, key));
                drop(held);
                assert_eq!(listed(waiter.join().unwrap()), keys);
            });
        }
    }
}

#[test]
fn an_array_comes_in_the_listed_order_whichever_key_it_waits_for() {
    assert_listed_order([]);
    assert_listed_order([1]);
    assert_listed_order([3, 1, 4, 2]);
    assert_listed_order::<20>(std::array::from_fn(|at| at as u64 * 7 % 20));
}

#[test]
fn an_array_with_a_repeated_key_acquires_nothing() {
    let world = World::new();
    let me = world.holder("bob");
    let repeated = || me.acquire_array([2, 1, 3, 2]);
    assert_eq!(Task::new(repeated()).poll().unwrap().unwrap_err(), AcquireError::DuplicateKey);
    assert_eq!(repeated().wait().unwrap_err(), AcquireError::DuplicateKey);
    assert_eq!(world.leases.stats().grants, 0);
}

#[test]
fn nothing_is_held_after_a_time_out_or_a_drop() {
    let world = World::shared();
    let me = world.holder("bob");
    for taken in 1..=3 {
        let lease = world.acquire("ann", taken);
        for limit in [Duration::ZERO, Duration::from_millis(1)] {
            let late = me.acquire_all([1, 2, 3]).timeout(limit).wait();
            assert_eq!(late.unwrap_err(), AcquireError::TimedOut);
            assert_eq!((world.table.len(), world.table.waiting().len()), (1, 0), "{taken}");
        }
        let all = Task::waiting(me.acquire_all([3, 2, 1]));
        assert_eq!(world.table.waiters(&taken).len(), 1);
        assert_eq!(all.cancel(), 0);
        assert_eq!((world.table.len(), world.table.waiting().len()), (1, 0), "{taken}");
        assert!(lease.check().is_ok());
    }
}

/// The request is dropped after it was granted the last lease, and before it was polled again.
#[test]
fn inv_30_a_dropped_request_for_several_passes_all_of_them_on() {
    let world = World::new();
    let last = world.acquire("ann", 2);
    let all = Task::waiting(world.holder("bob").acquire_all([1, 2]));
    let next = world.holder("cy");
    let mut behind = [1, 2].map(|key| Task::waiting(next.acquire(key)));
    drop(last);
    assert!(behind[1].run().is_none(), "bob has it");
    drop(all);
    for wait in &mut behind {
        assert!(wait.run().unwrap().is_ok());
    }
    assert!(world.table.waiting().is_empty());
}

#[test]
fn a_request_that_loses_a_lease_on_the_way_begins_again() {
    for way in 0..4 {
        let world = World::shared();
        let (ann, cy) = (world.holder("ann"), world.holder("cy"));
        let mut last = ann.acquire(2).wait().unwrap();
        last.renew_for(Duration::MAX).unwrap();
        let mut all = Task::waiting(world.holder("bob").acquire_all([1, 2]));
        let mut other = Task::waiting(cy.acquire(1));
        match way {
            0 => drop(world.leases.revoke(1, Duration::ZERO)),
            1 => drop(world.table.revoke(&1, Revoke::Now).unwrap()),
            2 => drop(world.table.revoke(&1, Revoke::After(TICK)).unwrap()),
            _ => world.jump(RECLAIMED * 2),
        }
        world.pass(TERM / 2);
        let taken = other.run().unwrap().unwrap();
        assert!(all.run().is_none(), "way {way}");
        assert!(all.run().is_none(), "way {way}: it begins again with the next poll");
        assert_eq!(world.table.waiters(&1).len(), 1, "way {way}: it waits for the first again");
        drop((taken, last));
        let leases = all.run().unwrap().unwrap();
        assert!(leases.iter().all(|lease| lease.check().is_ok()), "way {way}");
        assert_eq!(leases.len(), 2);
    }
}

#[test]
fn a_request_without_room_holds_nothing() {
    let table = LeaseTable::<u64>::builder().shards(1).max_capacity(2).build().unwrap();
    let leases = Leases::from(table.clone());
    let _lease = leases.holder("ann", TERM).acquire(100).wait().unwrap();
    let full = leases.holder("bob", TERM).acquire_all([1, 2]).wait();
    assert!(matches!(full, Err(AcquireError::Failed(_))), "{full:?}");
    assert_eq!((table.len(), table.waiting().len()), (1, 0));
}

/// Threads request random leases. Each wait ends, and each resource has one holder at a time.
#[test]
fn random_subsets_are_no_deadlock() {
    for keys in [3, 6] {
        let table = LeaseTable::<u64>::builder().shards(1).build().unwrap();
        let leases = Leases::from(table.clone());
        let inside: Vec<_> = (0..keys).map(|_| AtomicU64::new(0)).collect();
        std::thread::scope(|scope| {
            for thread in 0..4_u64 {
                let (inside, me) = (&inside, leases.holder("clerk", Duration::from_secs(600)));
                scope.spawn(move || {
                    let mut rng = fastrand::Rng::with_seed(thread);
                    let mut below = |end: u64| rng.u64(..end);
                    for _ in 0..300 {
                        let wanted: Vec<u64> = (0..1 + below(4)).map(|_| below(keys)).collect();
                        let distinct: HashSet<u64> = wanted.iter().copied().collect();
                        let all = me.acquire_all(wanted);
                        let all = if below(2) == 0 { all.strict_fifo() } else { all };
                        let granted = match below(4) {
                            // Dropped after a poll.
                            0 => {
                                drop(Task::new(all).poll());
                                continue;
                            }
                            1 => all.timeout(Duration::from_micros(below(200))).wait(),
                            _ => all.wait(),
                        };
                        let granted = match granted {
                            Err(AcquireError::TimedOut) => continue,
                            granted => granted.unwrap(),
                        };
                        assert_eq!(granted.len(), distinct.len());
                        for key in &distinct {
                            assert_eq!(inside[*key as usize].fetch_add(1, SeqCst), 0);
                        }
                        for key in &distinct {
                            assert_eq!(inside[*key as usize].fetch_sub(1, SeqCst), 1);
                        }
                        assert!(granted.iter().all(|lease| lease.check().is_ok()));
                    }
                });
            }
        });
        assert!(table.is_empty() && table.waiting().is_empty());
    }
}

/// With the real clock: a thread that waits keeps the leases that it has for far longer than their term.
#[test]
fn a_thread_keeps_its_leases_while_it_waits() {
    keeps_its_leases_while_it_waits(|request| request);
    keeps_its_leases_while_it_waits(AcquireAll::strict_fifo);
}

fn keeps_its_leases_while_it_waits(configure: fn(AcquireAll<u64>) -> AcquireAll<u64>) {
    let table = LeaseTable::<u64>::builder().shards(1).build().unwrap();
    let leases = Leases::from(table.clone());
    let last = leases.holder("ann", Duration::from_secs(600)).acquire(2).wait().unwrap();
    std::thread::scope(|scope| {
        let me = leases.holder("bob", Duration::from_millis(300));
        let waits = scope.spawn(move || {
            let granted = configure(me.acquire_all([1, 2])).wait().unwrap();
            granted.into_iter().all(|lease| lease.release().is_ok())
        });
        let give_up = Instant::now() + Duration::from_secs(60);
        while table.stats().renewals < 5 {
            assert!(Instant::now() < give_up, "it does not renew");
            std::thread::sleep(Duration::from_millis(1));
        }
        last.release().unwrap();
        assert!(waits.join().unwrap());
    });
    assert!(table.waiting().is_empty());
}

#[test]
fn thousands_of_leases_take_no_deep_stack() {
    let leases = Leases::<u64>::default();
    let me = leases.holder("ann", TERM);
    let work = move || me.acquire_all(0..2_000).wait().map(|leases| leases.len());
    assert_eq!(std::thread::spawn(work).join().unwrap(), Ok(2_000));
}

#[test]
fn a_request_that_is_kept_after_its_time_out_gives_back_what_it_has() {
    let world = World::new();
    let _last = world.acquire("ann", 2);
    let mut all = world.holder("bob").acquire_all([1, 2]).timeout(TERM / 2);
    let mut wait = Task::waiting(&mut all);
    world.jump(TERM / 2 + TICK);
    assert_eq!(wait.run().unwrap().unwrap_err(), AcquireError::TimedOut);
    assert!(world.is_free(1));
}

/// Each grant takes time here, so the first leases would expire before the last is granted.
#[test]
fn leases_are_valid_even_if_acquiring_them_takes_several_terms() {
    for world in [World::new(), World::with_timers()] {
        let me = world.holder("ann");
        let mut blockers: Vec<_> = (0..200).map(|key| world.acquire("bob", key)).collect();
        blockers.iter_mut().for_each(|lease| drop(lease.renew_for(Duration::MAX)));
        let mut all = Task::waiting(me.acquire_all((0..200).rev()));
        for blocker in blockers {
            assert!(all.run().is_none());
            world.pass(TERM / 48);
            drop(blocker);
        }
        let leases = all.run().unwrap().unwrap();
        assert!(leases.iter().all(|lease| lease.remaining() >= TERM));
        assert_eq!(world.leases.stats().grants, 400, "it never started over");
        world.pass(RECLAIMED);
        assert!(
            leases.iter().all(|lease| lease.check().is_err()),
            "background renewal has stopped"
        );
    }
}

#[test]
fn a_task_that_is_woken_but_never_runs_loses_what_it_has() {
    for resumes in [false, true] {
        for world in [World::new(), World::with_timers()] {
            let [second, mut third] = [2, 3].map(|key| world.acquire("ann", key));
            third.renew_for(Duration::MAX).unwrap();
            let mut all = Task::waiting(world.holder("bob").acquire_all([1, 2, 3]));
            drop(second);
            for _ in 0..6 {
                world.pass(TERM / 2);
                assert!(!resumes || all.run().is_none());
            }
            assert_eq!(world.is_free(1), !resumes);
        }
    }
}

/// A clock that advances with every reading, so that it measures work.
#[derive(Clone)]
struct Busy(ManualClock);

impl Clock for Busy {
    fn now(&self) -> u64 {
        self.0.advance(TICK);
        self.0.now()
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

fn busy_leases() -> (Busy, Leases<u64>) {
    let clock = Busy(ManualClock::new());
    let table = on_clock(clock.clone()).shards(1).sweep_by_hand();
    (clock, table.build().unwrap().into())
}

#[test]
fn the_work_per_key_is_constant_even_if_every_key_is_held() {
    let work = |keys: u64, held: u64| {
        let (clock, leases) = busy_leases();
        let me = leases.holder("ann", TERM);
        let blockers = me.acquire_all(0..held).wait().unwrap();
        let start = clock.now();
        let mut all = Task::new(me.acquire_all((0..keys).rev()));
        for blocker in blockers {
            assert!(all.poll().is_none());
            drop(blocker);
        }
        assert_eq!(all.poll().unwrap().unwrap().len() as u64, keys);
        clock.now() - start
    };
    assert!(work(1_000, 0) < 12 * work(100, 0));
    assert!(work(1_000, 1_000) < 12 * work(100, 100));
}

/// The task is not polled during the run, so the request itself must answer its probes.
#[test]
fn a_long_run_of_grants_after_a_wait_keeps_the_first_leases() {
    let clock = ManualClock::new();
    let swept = Arc::new(Mutex::new(None::<Leases<u64>>));
    let (own_clock, own) = (clock.clone(), swept.clone());
    // Each new key takes a while to hash, and the sweeper runs meanwhile.
    let highest = AtomicU64::new(0);
    let slow_hash = AnyHash::new(move |key| {
        if highest.fetch_max(key, SeqCst) < key && key > 1 {
            let leases = own.lock().unwrap().clone().unwrap();
            own_clock.advance(TERM / 128);
            leases.sweep();
        }
        mix(key)
    });
    let table = on_clock(clock).hasher(slow_hash).sweep_by_hand().build().unwrap();
    let leases = Leases::<u64>::with_distant_deadlines(&table, false);
    let blocker = leases.holder("bob", TERM).acquire(1).wait().unwrap();
    let mut all = Task::waiting(leases.holder("ann", TERM).acquire_all(0..400));
    drop(blocker);

    *swept.lock().unwrap() = Some(leases);
    let granted = all.run();
    swept.lock().unwrap().take();
    assert_eq!(granted.unwrap().unwrap().len(), 400);
}

#[test]
fn a_short_term_yields_valid_leases_or_an_error() {
    let granted = [20, 100, 200, 400, 800, 1_600, 3_200].map(|term| {
        match busy_leases().1.holder("ann", TICK * term).acquire_all(0..200).wait() {
            Ok(leases) => leases[0].check().and(leases[199].check()).map(|_| true).unwrap(),
            Err(error) => {
                assert!(error.to_string().contains("too short to acquire 200 leases"), "{error}");
                false
            }
        }
    });
    assert_eq!((granted[0], granted[6]), (false, true));
}

fn is_waited_for(world: &World, key: u64) -> bool {
    world.leases.holdings().iter().any(|it| it.key == key && !it.waiting.is_empty())
}

#[test]
fn a_thread_gets_leases_in_the_listed_order_or_none() {
    for world in [World::new(), World::shared()] {
        let me = world.holder("bob");
        let leases = me.acquire_all((0..2_000).rev()).wait().unwrap();
        assert!(leases.iter().map(|lease| *lease.key()).eq((0..2_000).rev()));
        drop(leases);

        let _last = world.acquire("ann", 2);
        for limit in [Duration::ZERO, Duration::from_nanos(1), Duration::from_millis(1)] {
            let late = me.acquire_array([2, 1]).timeout(limit).wait();
            assert_eq!(late.unwrap_err(), AcquireError::TimedOut);
            assert!(world.is_free(1) && !is_waited_for(&world, 2));
        }
        let rejected = me.acquire_array([1, 2]).max_waiters(0).wait();
        assert_eq!(rejected.unwrap_err(), AcquireError::QueueFull);
    }
}

/// Each key is released within the timeout, but all of them together take longer.
#[test]
fn one_timeout_covers_all_keys_of_a_thread() {
    let world = World::new();
    let blockers = Vec::from_iter((0..20).map(|key| world.acquire("ann", key)));
    let request = world.holder("bob").acquire_all(0..20);
    let waits = std::thread::spawn(|| request.timeout(Duration::from_millis(100)).wait());
    for blocker in blockers {
        std::thread::sleep(Duration::from_millis(20));
        if waits.is_finished() {
            break;
        }
        drop(blocker);
    }
    assert_eq!(waits.join().unwrap().unwrap_err(), AcquireError::TimedOut);
}

#[test]
fn a_thread_starts_again_if_it_loses_a_lease_in_a_queue() {
    for world in [World::new(), World::shared()] {
        let last = world.acquire("ann", 2);
        let request = world.holder("bob").acquire_array([2, 1]);
        let waits = std::thread::spawn(|| request.wait());
        eventually("bob queues", || is_waited_for(&world, 2));
        let mut other = Task::waiting(world.holder("cy").acquire(1));
        drop(world.leases.revoke(1, Duration::ZERO));
        let mut taken = None;
        eventually("bob releases his first lease", || {
            taken = other.run();
            taken.is_some()
        });
        eventually("bob starts again", || is_waited_for(&world, 1));
        drop((taken, last));
        let leases = waits.join().unwrap().unwrap();
        assert_eq!(leases.each_ref().map(|lease| *lease.key()), [2, 1]);
        assert!(leases.iter().all(|lease| lease.check().is_ok()));
    }
}

/// The second key takes a while to hash, which stands for a nap.
#[test]
fn a_thread_renews_or_replaces_a_lease_that_has_aged_outside_the_queue() {
    for (pause, grants) in [(TERM / 2, 2), (RECLAIMED, 4)] {
        let clock = ManualClock::new();
        let own_clock = clock.clone();
        let highest = AtomicU64::new(1);
        let slow_hash = AnyHash::new(move |key| {
            if highest.fetch_max(key, SeqCst) < key {
                own_clock.advance(pause);
            }
            mix(key)
        });
        let table = on_clock(clock).hasher(slow_hash).sweep_by_hand().build().unwrap();
        let leases = Leases::<u64>::with_distant_deadlines(&table, false);
        let both = leases.holder("ann", TERM).acquire_array([1, 2]).wait().unwrap();
        assert!(both.iter().all(|lease| lease.remaining() >= TERM));
        assert_eq!(leases.stats().grants, grants);
    }
}
