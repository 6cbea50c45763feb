//! Hand-over: the time from a release until the next thread in the queue resumes.

use std::hint::spin_loop;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bench_support::leases::TERM;
use leasehold::{Holder, Leases};
use parking_lot::MutexGuard;

use crate::measure::{Figure, Pace, quantile};
use crate::report::Report;

/// How long a thread holds the resource: long enough that the other thread has parked.
const HOLD: Duration = Duration::from_micros(30);
/// The acquisitions of each thread in a round.
const TURNS: usize = 250;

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

/// Returns each time from just before a release to the return of the other thread's acquisition. Two threads pass
/// one resource to and fro.
fn to_and_fro<G>(acquire: impl Fn(usize) -> G + Sync, release: impl Fn(G) + Sync) -> Vec<f64> {
    let (start, released) = (Instant::now(), AtomicU64::new(0));
    let now = || start.elapsed().as_nanos() as u64;
    let run = |me: usize| {
        let mut took = Vec::with_capacity(TURNS);
        for _ in 0..TURNS {
            let held = acquire(me);
            let back = now();
            // Relaxed: the resource itself orders it. If the other thread was not the last holder, the time is not
            // counted.
            let by = released.load(Ordering::Relaxed);
            if by % 2 != me as u64 {
                took.push(back - by / 2);
            } else {
                // The other thread had not queued. It may need this CPU to do so.
                thread::sleep(Duration::from_millis(2));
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
    took.into_iter().map(|nanos| nanos as f64).collect()
}

/// Returns the median of each round, which leaves out the first acquisitions: they found the resource free.
fn medians(mut rounds: Vec<Vec<f64>>) -> Vec<f64> {
    let releases = 2 * TURNS * rounds.len();
    let hand_overs: usize = rounds.iter().map(Vec::len).sum();
    // Only hand-overs are timed. On busy CPUs, many releases find that the other thread has yet to queue.
    assert!(hand_overs > releases / 10, "only {hand_overs} of {releases} releases handed over");
    rounds.iter_mut().map(|nanos| quantile(nanos, 0.5)).collect()
}

pub(crate) fn handover(report: &Report, pace: Pace) {
    let name = "handover/parking_lot_fair";
    if !report.wants(name) {
        return;
    }
    let holders = holders();
    // By default, a blocking request waits outside the queue at first, and the releasing thread could overtake it.
    let acquire = |me: usize| holders[me].acquire(1).strict_fifo().wait().expect("it is passed on");
    let mutex = parking_lot::Mutex::new(());
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..pace.repetitions.max(7) {
        ours.push(to_and_fro(acquire, drop));
        theirs.push(to_and_fro(|_| mutex.lock(), MutexGuard::unlock_fair));
    }
    report.times(name, Figure::of(&medians(ours), &medians(theirs)));
}
