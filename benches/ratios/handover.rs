//! Hand-over: the time from a release until the next waiter resumes, for a parked thread and for a thousand waiters.

use std::future::Future;
use std::hint::{black_box, spin_loop};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::{Holder, Leases};
use parking_lot::MutexGuard;

use crate::leases::TERM;
use crate::measure::{Figure, Pace, quantile};
use crate::report::Report;

/// How long a thread holds the resource: long enough that the other thread has parked.
const HOLD: Duration = Duration::from_micros(30);

/// Returns two holders that compete for the same keys.
fn holders() -> [Holder<u64>; 2] {
    let leases = Leases::default();
    ["ann", "bob"].map(|name| leases.holder(name, TERM))
}

fn spin(time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {
        spin_loop();
    }
}

/// Returns the median time from just before a release to the return of the other thread's acquisition. Two threads pass
/// one resource to and fro.
fn to_and_fro<G>(
    times: usize,
    acquire: impl Fn(usize) -> G + Sync,
    release: impl Fn(G) + Sync,
) -> f64 {
    let (start, released) = (Instant::now(), AtomicU64::new(0));
    let now = || start.elapsed().as_nanos() as u64;
    let run = |me: usize| {
        let mut took = Vec::with_capacity(times);
        for _ in 0..times {
            let held = acquire(me);
            let back = now();
            // Relaxed: the resource itself orders it. If the other thread was not the last holder, the time is not
            // counted.
            let by = released.load(Ordering::Relaxed);
            if by % 2 != me as u64 {
                took.push(back - by / 2);
            }
            spin(HOLD);
            released.store(now() * 2 + me as u64, Ordering::Relaxed);
            release(held);
        }
        took
    };
    let took = thread::scope(|scope| {
        let other = scope.spawn(|| run(1));
        let own = run(0);
        [own, other.join().expect("a measured thread")].concat()
    });
    // The median leaves out the first acquisitions, which found the resource free.
    quantile(&mut took.into_iter().map(|nanos| nanos as f64).collect::<Vec<_>>(), 0.5)
}

fn threads(report: &mut Report, pace: Pace) {
    let name = "handover/parking_lot_fair";
    if !report.wants(name) {
        return;
    }
    let (rounds, times) = (pace.repetitions.max(7), 500);
    let holders = holders();
    let mutex = parking_lot::Mutex::new(());
    let (mut ours, mut theirs) = (vec![], vec![]);
    for round in 0..2 * rounds {
        if round % 2 == 0 {
            let acquire = |me: usize| holders[me].acquire(1).wait().expect("it is passed on");
            ours.push(to_and_fro(times, acquire, drop));
        } else {
            theirs.push(to_and_fro(times, |_| mutex.lock(), MutexGuard::unlock_fair));
        }
    }
    report.times(name, Figure::of(&ours, &theirs));
}

/// Returns the nanoseconds for each of `waiters` tasks that queue for one resource, get it, and release it.
fn crowd(waiters: usize) -> f64 {
    let [ann, bob] = holders();
    let mut cx = Context::from_waker(Waker::noop());
    let first = ann.acquire(1).wait().expect("it is free");
    let start = Instant::now();
    let mut futures: Vec<_> = (0..waiters).map(|_| bob.acquire(1).into_future()).collect();
    for future in &mut futures {
        assert!(Pin::new(future).poll(&mut cx).is_pending());
    }
    drop(first);
    for future in &mut futures {
        let done = Pin::new(future).poll(&mut cx);
        let core::task::Poll::Ready(Ok(lease)) = done else { panic!("it was its turn") };
        black_box(lease.token());
    }
    start.elapsed().as_nanos() as f64 / waiters as f64
}

/// Compares a thousand waiters with a hundred. The time for each is the same if the total is linear.
fn crowds(report: &mut Report, pace: Pace) {
    let name = "waiters_1000/waiters_100";
    if !report.wants(name) {
        return;
    }
    let rounds = pace.repetitions.max(11);
    let (mut many, mut few) = (vec![], vec![]);
    for _ in 0..rounds {
        many.push(crowd(1000));
        few.push(crowd(100));
    }
    report.times(name, Figure::of(&many, &few));
}

pub(crate) fn handover(report: &mut Report, pace: Pace) {
    threads(report, pace);
    crowds(report, pace);
}
