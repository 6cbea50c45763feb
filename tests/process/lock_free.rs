//! A signal suspends one thread at arbitrary instructions, while another one uses the same holder.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::os::unix::thread::JoinHandleExt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::Holder;
use leasehold::clock::ManualClock;

use crate::support::threads::spawn;
use crate::support::{TERM, World};

static IS_SUSPENDED: AtomicBool = AtomicBool::new(false);
static IS_DONE: AtomicBool = AtomicBool::new(false);
static ROUNDS: AtomicU64 = AtomicU64::new(0);

/// Waits for the other thread, and aborts if that is blocked. A signal handler may call it.
fn wait_until(is_ready: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_ready() {
        if start.elapsed() > Duration::from_secs(60) {
            std::process::abort();
        }
        thread::sleep(Duration::from_micros(50));
    }
}

extern "C" fn suspend(_: libc::c_int) {
    IS_SUSPENDED.store(true, SeqCst);
    wait_until(|| !IS_SUSPENDED.load(SeqCst));
}

/// Acquires, renews, checks and releases two leases. The clock moves, so the renewals write.
fn round(holder: &Holder<u64>, clock: &ManualClock, keys: [u64; 2]) {
    let leases = keys.map(|key| holder.acquire(key).wait().unwrap());
    clock.advance(TERM / 6);
    for mut lease in leases {
        assert_eq!(lease.renew().unwrap(), lease.check().unwrap());
    }
}

#[test]
fn a_suspended_thread_blocks_no_other_user_of_its_holder() {
    crate::support::own_process!();
    let world = World::new();
    let holder = world.holder("shared");
    // The steady state: the table knows the keys, and the holder has had as many leases at once.
    drop([1, 2, 3, 4].map(|key| holder.acquire(key).wait().unwrap()));
    // SAFETY: the handler only uses atomics, the clock and `nanosleep`.
    unsafe { libc::signal(libc::SIGUSR1, suspend as *const () as libc::sighandler_t) };
    let (shared, clock) = (holder.clone(), world.clock.clone());
    let victim = spawn(move || {
        while !IS_DONE.load(SeqCst) {
            round(&shared, &clock, [1, 2]);
            // Bounds the grants per key, so that no page is replaced, which allocates.
            if ROUNDS.fetch_add(1, SeqCst) >= 200 {
                wait_until(|| ROUNDS.load(SeqCst) < 200);
            }
        }
    });
    for _ in 0..300 {
        wait_until(|| ROUNDS.load(SeqCst) >= 2);
        // SAFETY: the thread has not been joined.
        assert_eq!(unsafe { libc::pthread_kill(victim.as_pthread_t(), libc::SIGUSR1) }, 0);
        wait_until(|| IS_SUSPENDED.load(SeqCst));
        round(&holder, &world.clock, [3, 4]);
        ROUNDS.store(0, SeqCst);
        IS_SUSPENDED.store(false, SeqCst);
    }
    IS_DONE.store(true, SeqCst);
    ROUNDS.store(0, SeqCst);
    victim.join().unwrap();
}

#[test]
fn a_thread_that_is_suspended_in_a_report_blocks_no_request() {
    crate::support::own_process!();
    let world = World::new();
    let mut kept: Vec<_> = (0..500).map(|key| world.acquire("ann", key)).collect();
    // SAFETY: the handler only uses atomics, the clock and `nanosleep`.
    unsafe { libc::signal(libc::SIGUSR1, suspend as *const () as libc::sighandler_t) };
    let leases = world.leases.clone();
    let victim = spawn(move || {
        while !IS_DONE.load(SeqCst) {
            assert!(leases.stats().held >= 500);
            ROUNDS.fetch_add(1, SeqCst);
        }
    });
    for key in 500..600 {
        wait_until(|| ROUNDS.load(SeqCst) >= 1);
        // SAFETY: the thread has not been joined.
        assert_eq!(unsafe { libc::pthread_kill(victim.as_pthread_t(), libc::SIGUSR1) }, 0);
        wait_until(|| IS_SUSPENDED.load(SeqCst));
        // A new holder, its second lease, and a rejection that names it.
        let bob = world.holder("bob");
        kept.extend([key, key + 1000].map(|key| bob.acquire(key).wait().unwrap()));
        assert!(!world.is_free(key));
        ROUNDS.store(0, SeqCst);
        IS_SUSPENDED.store(false, SeqCst);
    }
    IS_DONE.store(true, SeqCst);
    victim.join().unwrap();
}
