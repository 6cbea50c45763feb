//! A task whose thread is stopped between any two instructions delays no other thread.
#![cfg(all(target_os = "linux", not(leasehold_tiny)))]

use std::future::poll_fn;
use std::os::unix::thread::JoinHandleExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::{Poll, Waker};
use std::thread;
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::{Lease, Leases};

use crate::support::channel::channel;
use crate::support::schedules::repeats;
use crate::support::table::build;
use crate::support::{TERM, Task, own_process};

static IS_STOPPED: AtomicBool = AtomicBool::new(false);
static MAY_RESUME: AtomicBool = AtomicBool::new(false);
static STEPS: AtomicU64 = AtomicU64::new(0);
/// The waker that the task's first event got.
static SENDER: Mutex<Option<Waker>> = Mutex::new(None);

extern "C" fn stop(_: libc::c_int) {
    IS_STOPPED.store(true, SeqCst);
    while !MAY_RESUME.swap(false, SeqCst) {
        // SAFETY: it is async-signal-safe.
        unsafe { libc::poll(std::ptr::null_mut(), 0, 1) };
    }
}

/// Is pending once. The executor polls again without a wake-up.
async fn step() {
    let mut is_first = true;
    let poll = |waker: &Waker| {
        if STEPS.fetch_add(1, SeqCst) == 0 {
            *SENDER.lock().unwrap() = Some(waker.clone());
        }
    };
    poll_fn(|cx| {
        poll(cx.waker());
        if std::mem::take(&mut is_first) { Poll::Pending } else { Poll::Ready(()) }
    })
    .await;
}

#[derive(Clone, Copy, Debug)]
enum Work {
    InOneRun,
    RunPerStep,
    Ended,
    RenewUntil,
    RenewUntilInRun,
}

async fn work(mut lease: Lease<u64>, work: Work) {
    while lease.renew().is_ok() {
        match work {
            Work::InOneRun => {
                let steps = async |lease: &mut Lease<u64>| {
                    while lease.renew().is_ok() {
                        step().await;
                    }
                };
                drop(lease.run(steps).await);
            }
            Work::RunPerStep => drop(lease.run(async |_| step().await).await),
            Work::Ended => {
                let mut ended = std::pin::pin!(lease.ended());
                poll_fn(|cx| Poll::Ready(_ = ended.as_mut().poll(cx))).await;
                step().await;
            }
            Work::RenewUntil => drop(lease.renew_until(step()).await),
            Work::RenewUntilInRun => drop(lease.run(async |it| it.renew_until(step()).await).await),
        }
    }
}

/// Stops a task, and returns whether a sender, a watcher, a request and the sweeps all go on.
fn others_go_on(kind: Work) -> bool {
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(1).sweep_by_hand());
    let leases = Leases::<u64>::with_distant_deadlines(&table, true);
    let lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    let watch = lease.watch();
    STEPS.store(0, SeqCst);
    let task = thread::spawn(move || {
        let mut task = Task::new(work(lease, kind));
        while task.poll().is_none() {}
    });
    while STEPS.load(SeqCst) < 10 {
        thread::yield_now();
    }
    // SAFETY: the thread was not joined.
    assert_eq!(unsafe { libc::pthread_kill(task.as_pthread_t(), libc::SIGUSR1) }, 0);
    while !IS_STOPPED.swap(false, SeqCst) {
        thread::yield_now();
    }

    let (sender, results) = channel();
    thread::spawn(move || {
        SENDER.lock().unwrap().take().unwrap().wake();
        let mut ended = Task::waiting(watch.ended());
        let mut request = Task::waiting(leases.holder("bob", TERM).acquire(1).timeout(TERM * 3));
        let granted = (0..32).find_map(|_| {
            clock.advance(TERM / 8);
            leases.sweep();
            request.run()
        });
        sender.send(granted.is_some_and(|it| it.is_ok()) && ended.run().is_some()).unwrap();
    });
    let result = results.recv_timeout(Duration::from_secs(20));
    MAY_RESUME.store(true, SeqCst);
    result == Ok(true) && task.join().is_ok()
}

#[test]
fn no_thread_waits_for_a_task_that_a_signal_has_stopped() {
    own_process!();
    // SAFETY: the handler uses only atomics and `poll`.
    unsafe {
        libc::signal(libc::SIGUSR1, stop as extern "C" fn(libc::c_int) as libc::sighandler_t)
    };
    for kind in
        [Work::InOneRun, Work::RunPerStep, Work::Ended, Work::RenewUntil, Work::RenewUntilInRun]
    {
        for stop in 0..repeats(200) {
            assert!(others_go_on(kind), "{kind:?}, at stop {stop}");
        }
    }
}
