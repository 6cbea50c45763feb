//! A holder's memory follows its peak of leases.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::sync::{Barrier, Mutex};
use std::thread;
use std::time::Duration;

use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;
use crate::support::{World, own_process};

pub(super) fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn resident_mib() -> u64 {
    resident_kib() >> 10
}

#[test]
fn threads_that_take_turns_share_the_slots_of_a_contended_holder() {
    own_process!();
    let holder = World::new().holder("shared");
    let take = |key: u64| holder.acquire(key).wait().unwrap();
    // Collisions split the holder into a lane for each thread.
    thread::scope(|scope| {
        for key in [1, 2] {
            spawn_in(scope, move || (0..repeats(100_000)).for_each(|_| drop(take(key))));
        }
    });
    let (before, turn, all_alive) = (resident_mib(), Mutex::new(Vec::new()), Barrier::new(24));
    thread::scope(|scope| {
        for _ in 0..24 {
            spawn_in(scope, || {
                let mut held = turn.lock().unwrap();
                held.extend((0..8_000).map(take));
                held.clear();
                drop(held);
                all_alive.wait();
            });
        }
    });
    // A roster of that size for each thread would take 16 MiB.
    assert!(resident_mib() < before + 9, "{before} MiB, then {}", resident_mib());
}

/// Each holder has more leases than a cached roster. The guard stands for a thread that is preempted in other code.
#[test]
fn the_rosters_of_dropped_holders_are_freed_beside_reports_and_epoch_guards() {
    own_process!();
    let leases = leasehold::Leases::<u64>::default();
    let _guard = crossbeam_epoch::pin();
    let run = |keys_per_thread: u64| {
        thread::scope(|scope| {
            for batch in [9, 9, 17, 300] {
                let leases = &leases;
                spawn_in(scope, move || {
                    for round in 0..keys_per_thread / batch {
                        let holder = leases.holder("batch", Duration::from_secs(3600));
                        // Equal batches have equal keys, so their threads look each other's leases up.
                        let keys = 1000 * batch..1001 * batch;
                        let take = |key| holder.acquire(key).if_free().wait().ok();
                        let held = Vec::from_iter(keys.filter_map(take));
                        if round % 256 == 0 {
                            assert!(leases.holdings().len() >= held.len());
                        }
                    }
                });
            }
        });
    };
    run(1_000);
    let before = resident_mib();
    run(15_000);
    assert!(resident_mib() < before + 5, "{before} MiB, then {}", resident_mib());
}
