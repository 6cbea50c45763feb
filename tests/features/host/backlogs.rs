//! On-demand threads whose work is slow, or blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use leasehold::clock::ManualClock;
use leasehold::{KeyedLock, Sessions};

use super::Observer;
use super::cases::beside_the_sweeper;
use super::system::{self, PATIENCE, threads_named, until};
use crate::support::own_process;

#[test]
fn slow_destructors_get_more_threads_until_they_catch_up() {
    const WANTED: usize = 16;
    #[derive(Default)]
    struct Running {
        now: AtomicUsize,
        peak: AtomicUsize,
    }
    /// Too quick to count as blocked.
    struct Slow(Arc<Running>);
    impl Drop for Slow {
        fn drop(&mut self) {
            let running = self.0.now.fetch_add(1, SeqCst) + 1;
            if self.0.peak.fetch_max(running, SeqCst) < WANTED {
                thread::sleep(Duration::from_millis(1));
            }
            self.0.now.fetch_sub(1, SeqCst);
        }
    }
    own_process!();
    for instances in [1, 16] {
        let running = Arc::new(Running::default());
        let new = |_| Sessions::<u64, Slow>::builder().sweep_by_hand().build();
        let all = Vec::from_iter((0..instances).map(new));
        for (key, sessions) in (0..8000).zip(all.iter().cycle()) {
            assert!(sessions.try_insert(key, Slow(running.clone()), Duration::ZERO).is_ok());
        }
        all.iter().for_each(Sessions::sweep);
        until("the destructors", || Arc::strong_count(&running) == 1);
        let peak = running.peak.load(SeqCst);
        assert!(peak >= WANTED, "{peak} threads for {instances} instances");
    }
    until("the threads to exit", || threads_named("leasehold-drop") == 0);
}

/// On a busy machine the threads that wait for a CPU look stalled, so some more join.
#[test]
fn destructors_that_compute_get_about_a_thread_per_cpu() {
    struct Busy(#[expect(dead_code, reason = "only counted")] Arc<()>);
    impl Drop for Busy {
        fn drop(&mut self) {
            let began = Instant::now();
            while began.elapsed() < Duration::from_micros(50) {}
        }
    }
    own_process!();
    let cpus = thread::available_parallelism().unwrap().get();
    let alive = Arc::new(());
    let clock = ManualClock::new();
    let sessions = Sessions::<u64, Busy>::builder().clock(clock.clone()).sweep_by_hand().build();
    for key in 0..30_000 {
        assert!(sessions.try_insert(key, Busy(alive.clone()), PATIENCE).is_ok());
    }
    clock.advance(2 * PATIENCE);
    sessions.sweep();
    let mut peak = 0;
    until("the destructors", || {
        peak = peak.max(threads_named("leasehold-drop"));
        Arc::strong_count(&alive) == 1
    });
    assert!(peak < cpus + 24, "{peak} threads on {cpus} CPUs");
}

#[test]
fn a_scan_waits_only_once_for_a_slow_subscriber() {
    own_process!();
    let observer = Observer { delay: Duration::from_millis(100), ..Observer::default() }.install();
    let (send, reports) = channel();
    let lock = KeyedLock::<u64>::new().warn_after(Duration::from_millis(200));
    let lock = lock.on_report_with(move |_| _ = send.send(()));
    std::mem::forget(lock.lock_all(0..100).wait());
    (0..100).for_each(|_| reports.recv_timeout(PATIENCE).unwrap());
    let logged = observer.lines.lock().unwrap().lines().count();
    assert!(logged < 90, "the callbacks have waited for {logged} events");
}

/// The clock stops after the scans are queued, so no later tick comes to their aid. If each callback held up the next for the
/// crew's patience, they would take twice as long as the test allows.
#[test]
fn blocked_callbacks_hold_up_no_scan_that_is_queued_behind_them() {
    const LOCKS: usize = 600;
    own_process!();
    // The sweeper fires the timers of the short limit, and the caller those of the long one.
    for limit in [Duration::from_millis(4), PATIENCE] {
        let clock = ManualClock::new();
        let leases = beside_the_sweeper(&clock);
        let (send, reports) = channel();
        let _locks = [(); LOCKS].map(|()| {
            let send = send.clone();
            let lock = KeyedLock::<u64>::new().warn_after(limit).clock_of(&leases);
            let lock = lock.on_report_with(move |_| {
                send.send(()).unwrap();
                thread::sleep(Duration::MAX);
            });
            std::mem::forget(lock.lock(1).wait());
            lock
        });
        clock.advance(limit);
        leases.sweep();
        system::until_idle();
        let began = Instant::now();
        clock.advance(limit);
        if limit == PATIENCE {
            leases.sweep();
        }
        for _ in 0..LOCKS {
            reports.recv_timeout((PATIENCE / 2).saturating_sub(began.elapsed())).unwrap();
        }
    }
}
