//! A thread pool's threads and memory, as the system sees them.
#![cfg(all(target_os = "linux", target_arch = "x86_64", not(leasehold_tiny)))]

use std::sync::{Arc, Barrier, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::pool::{Pool, PoolError};

use super::rosters::resident_kib;
use crate::support::{TERM, World, own_process, process};

const PATIENCE: Duration = Duration::from_secs(60);

fn status(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow: the OS sees only a large burst"]
fn threads_start_when_needed_and_a_burst_leaves_nothing_behind() {
    own_process!();
    let (world, threads) = (World::new(), status("Threads"));
    let pool = Pool::builder(512, TERM).clock_of(&world.leases).build().unwrap();
    assert_eq!(status("Threads"), threads + 2);
    let all_run = Arc::new(Barrier::new(130));
    let runs = [(); 130].map(|()| all_run.clone()).map(|all| pool.run(move |_| _ = all.wait()));
    runs.into_iter().for_each(|run| run.wait().unwrap());
    assert_eq!(status("Threads"), threads + 1 + 130);

    let (memory, door) = (resident_kib(), Arc::new(RwLock::new(())));
    let closed = door.write().unwrap();
    for number in 0..200_000_u32 {
        let door = door.clone();
        pool.run_keyed(number % 100, move |_| drop(door.read())).detach().unwrap();
    }
    let (burst, give_up) = (resident_kib() - memory, Instant::now() + PATIENCE);
    drop(closed);
    // The allocator may keep the closures' small blocks, but the queue's own 10 MiB go back to the system.
    while status("Threads") > threads + 2 || resident_kib() + (8 << 10) > memory + burst {
        assert!(Instant::now() < give_up, "{} threads, {} KiB", status("Threads"), resident_kib());
        if pool.stats() == Default::default() {
            world.jump(Duration::from_secs(10));
        }
        thread::sleep(Duration::from_millis(1));
    }
}

/// Sets the soft limit on the address space. Returns the previous one.
fn limit_address_space(bytes: u64) -> u64 {
    const RLIMIT_AS: i32 = 9;
    unsafe extern "C" {
        safe fn getrlimit(resource: i32, limits: &mut [u64; 2]) -> i32;
        safe fn setrlimit(resource: i32, limits: &[u64; 2]) -> i32;
    }
    let mut limits = [0; 2];
    assert_eq!(getrlimit(RLIMIT_AS, &mut limits), 0);
    assert_eq!(setrlimit(RLIMIT_AS, &[bytes, limits[1]]), 0);
    limits[0]
}

#[test]
fn a_pool_reports_and_survives_a_limit_on_the_address_space() {
    const STACK: u64 = 1 << 30;
    if !process::is_child() {
        let output = process::this_test().output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        return assert!(stderr.contains("cannot start a `leasehold-job` thread"), "{stderr}");
    }
    // Room for two stacks and for the allocator's arenas, but not for a third stack.
    let previous = limit_address_space((status("VmSize") << 10) + STACK * 11 / 4);
    let pool = Pool::builder(8, PATIENCE).thread_stack_size(STACK as usize).build().unwrap();
    let runs = [1, 2, 3].map(|number| pool.run(move |_| number));
    assert_eq!(runs.map(|run| run.timeout(PATIENCE).wait()), [Ok(1), Ok(2), Ok(3)]);
    let hung =
        pool.with_term(Duration::from_millis(20)).unwrap().run(|_| thread::sleep(Duration::MAX));
    assert_eq!(hung.timeout(PATIENCE).wait(), Err(PoolError::Hung));
    assert_eq!(pool.run(|_| 4).timeout(PATIENCE).wait(), Err(PoolError::Exhausted));

    limit_address_space(previous);
    let all_run = Arc::new(Barrier::new(8));
    let runs = [(); 8].map(|()| all_run.clone()).map(|all| pool.run(move |_| _ = all.wait()));
    assert_eq!(runs.map(|run| run.timeout(PATIENCE).wait()), [const { Ok(()) }; 8]);
}
