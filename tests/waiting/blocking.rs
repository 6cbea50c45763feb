//! Threads that wait, and time-outs. A time-out uses the system's clock, and not the table's.

use std::time::Instant;

use leasehold::AcquireError;

use super::*;
use crate::support::{LIMIT, RECLAIMED, TERM};

fn wait_for_waiters(world: &World, count: usize) {
    wait_for("the waiters", || waiters(world).len() == count);
}

/// The table's clock stands still all the time, and no sweep runs.
#[test]
fn inv_20_time_outs_fire_on_a_clock_that_stands_still() {
    watched(|| {
        let (table, _clock) = by_hand();
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let me = leases(&table).holder("ann", TERM);
        let before = Instant::now();
        for limit in [Duration::ZERO, NANO, MS, 20 * MS] {
            let late = me.acquire(1).timeout(limit).wait().map(drop);
            assert_eq!(late, Err(AcquireError::TimedOut));
            let late = me.acquire_all([1, 2]).timeout(limit).wait().map(drop);
            assert_eq!(late, Err(AcquireError::TimedOut));
            assert!(table.inspect(&2).is_none());
        }
        // The time-outs did not come too soon.
        assert!(before.elapsed() >= 2 * 20 * MS);
        assert!(me.acquire(3).timeout(Duration::ZERO).wait().is_ok(), "it is free");
        assert!(table.waiting().is_empty() && lease.check().is_ok());
    });
}

/// A time-out that is too long to be represented is no time-out.
#[test]
fn inv_21_the_longest_time_out_is_none() {
    watched(|| {
        let (table, _clock) = by_hand();
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let me = leases(&table).holder("ann", TERM);
        std::thread::scope(|scope| {
            let one = spawn_in(scope, || me.acquire(1).timeout(Duration::MAX).wait().map(drop));
            let all = spawn_in(scope, || {
                let all = me.acquire_all([1, 2]).timeout(Duration::MAX).wait();
                all.map(|leases| leases.len())
            });
            wait_for("both", || table.waiters(&1).len() == 2);
            lease.release().unwrap();
            assert_eq!(one.join().unwrap(), Ok(()));
            assert_eq!(all.join().unwrap(), Ok(2));
        });
        assert!(table.is_empty());
    });
}

#[test]
fn inv_16_the_term_counts_from_the_grant() {
    watched_on_both_tiers(|world| {
        let lease = world.leases.holder("1", 2 * HOUR).acquire(1).wait().unwrap();
        std::thread::scope(|scope| {
            let waits = spawn_in(scope, || request(&world, 2).wait().unwrap());
            wait_for_waiters(&world, 1);
            world.clock.advance(HOUR);
            lease.release().unwrap();
            assert_eq!(waits.join().unwrap().remaining(), LIMIT);
        });
    });
}

/// The clock runs on by more than a term between each grant and the look at it. Such grants are passed on, and a thread
/// returns with a lease that was valid a moment ago.
#[test]
fn inv_16_a_thread_that_comes_too_late_waits_again() {
    watched_on_both_tiers(|world| {
        let lease = world.acquire("1", 1);
        std::thread::scope(|scope| {
            let waits = [2, 3, 4]
                .map(|name| request(&world, name))
                .map(|request| spawn_in(scope, || request.wait().unwrap().check().is_ok()));
            wait_for_waiters(&world, 3);
            lease.release().unwrap();
            let mut pause = Duration::ZERO;
            while waits.iter().any(|wait| !wait.is_finished()) {
                world.jump(RECLAIMED + TICK);
                // Each round leaves more time, so that it is enough on the slowest machine in the end.
                std::thread::sleep(pause);
                pause += MS / 4;
            }
            let valid = waits.map(|wait| wait.join().unwrap());
            // The clock may move once more between the return and the check, but hardly each time.
            assert!(valid.contains(&true), "they returned with expired leases");
        });
        assert!(is_idle(&world));
    });
}

/// A request is either granted or timed out. If it was granted by then, it returns the lease, and no other holder gets
/// it.
#[test]
fn inv_33_granted_or_timed_out_and_never_both() {
    watched(|| {
        let table: LeaseTable<u64> = LeaseTable::builder().shards(1).build().unwrap();
        let (front, first) = (Leases::from(table.clone()), Leases::from(table.clone()));
        let (me, first) = (front.holder("ann", HOUR), first.holder("bob", HOUR));
        let (granted, late) = (AtomicU64::new(0), AtomicU64::new(0));
        let rounds = 300;
        for round in 0..rounds {
            // The release comes before the time-out, at the same moment, or after it.
            let released_after =
                Duration::from_micros([0, 20 + round % 60, 5000][round as usize % 3]);
            let first = first.acquire(1).if_free().wait().unwrap();
            std::thread::scope(|scope| {
                let timeout = Duration::from_micros(20 + round % 60);
                let request = me.acquire(1).timeout(timeout);
                let waits = spawn_in(scope, || request.wait());
                let until = Instant::now() + released_after;
                if released_after > MS {
                    std::thread::sleep(released_after);
                }
                while Instant::now() < until {
                    std::hint::spin_loop();
                }
                first.release().unwrap();
                match waits.join().unwrap() {
                    Ok(lease) => {
                        assert_eq!(lease.check(), Ok(lease.token()));
                        assert_eq!(table.inspect(&1).unwrap().token, lease.token());
                        granted.fetch_add(1, SeqCst);
                    }
                    Err(AcquireError::TimedOut) => _ = late.fetch_add(1, SeqCst),
                    Err(other) => panic!("{other}"),
                }
            });
            // The lease was released, and is not held by the request that timed out.
            assert!(table.inspect(&1).is_none(), "round {round}");
            assert!(table.waiting().is_empty(), "round {round}");
        }
        let (granted, late) = (granted.into_inner(), late.into_inner());
        assert!(granted > 0 && late > 0, "{granted} were granted, and {late} came too late");
    });
}

/// The same with many threads, so that a lease which a request gave up goes to the next one.
#[test]
fn inv_33_many_time_outs_lose_no_lease() {
    watched(|| {
        let table: LeaseTable<u64> = LeaseTable::builder().shards(1).build().unwrap();
        let front = Leases::from(table.clone());
        let (inside, granted) = (AtomicU64::new(0), AtomicU64::new(0));
        std::thread::scope(|scope| {
            for thread in 0..4_u64 {
                let (inside, granted) = (&inside, &granted);
                let me = front.holder("ann", HOUR);
                spawn_in(scope, move || {
                    for n in 0..500 {
                        let timeout = Duration::from_micros((n * 7 + thread * 13) % 50);
                        match me.acquire(1).timeout(timeout).wait() {
                            Ok(lease) => {
                                assert_eq!(inside.fetch_add(1, SeqCst), 0);
                                granted.fetch_add(1, SeqCst);
                                std::thread::yield_now();
                                assert_eq!(inside.fetch_sub(1, SeqCst), 1);
                                lease.release().unwrap();
                            }
                            Err(AcquireError::TimedOut) => {}
                            Err(other) => panic!("{other}"),
                        }
                    }
                });
            }
        });
        assert!(table.is_empty() && table.waiting().is_empty());
        assert_eq!(table.stats().releases, table.stats().grants);
        assert!(granted.into_inner() > 0);
    });
}

/// The sweeper's thread hands expired leases over.
#[test]
fn inv_29_an_expired_lease_is_passed_on_without_another_request() {
    in_real_time(|leases| {
        std::thread::scope(|scope| {
            for _ in 0..6 {
                // Forgotten, so that the next thread waits for an expiration.
                let request = leases.holder("ann", 50 * MS).acquire(1);
                spawn_in(scope, || std::mem::forget(request.wait().unwrap()));
            }
        });
        wait_for("five expirations", || leases.stats().expirations >= 5);
    });
}

/// If a thread is woken for no reason, it checks again, and waits on.
#[test]
fn inv_29_a_thread_that_is_unparked_for_nothing_waits_on() {
    watched_on_both_tiers(|world| {
        let lease = world.acquire("1", 1);
        std::thread::scope(|scope| {
            let waits = spawn_in(scope, || request(&world, 2).wait().unwrap());
            wait_for_waiters(&world, 1);
            for _ in 0..100 {
                waits.thread().unpark();
                std::thread::yield_now();
            }
            assert!(!waits.is_finished() && waiters(&world) == [2]);
            drop(lease);
            let lease = waits.join().unwrap();
            assert!(lease.check().is_ok() && owner(&world) == Some(2));
        });
    });
}

/// Threads exclude each other, and all of them are served.
#[test]
fn inv_35_threads_in_a_loop_are_all_served() {
    in_real_time(|leases| {
        let inside = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let (me, inside) = (leases.holder("ann", HOUR), &inside);
                spawn_in(scope, move || {
                    for _ in 0..1000 {
                        let request = me.acquire(1);
                        let request = if thread < 2 { request.strict_fifo() } else { request };
                        let lease = request.wait().unwrap();
                        assert_eq!(inside.fetch_add(1, SeqCst), 0);
                        assert_eq!(inside.fetch_sub(1, SeqCst), 1);
                        lease.release().unwrap();
                    }
                });
            }
        });
        let stats = leases.stats();
        assert_eq!((stats.grants, stats.held, stats.waiting), (4000, 0, 0));
    });
}
