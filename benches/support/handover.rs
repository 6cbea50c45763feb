//! Hand-over: the time from a release until the next thread in the queue resumes.

use std::hint::spin_loop;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::Leases;
use parking_lot::MutexGuard;

use crate::cpus::pin;
use crate::leases::TERM;

/// How long a thread holds the resource: long enough that the other thread has parked.
const HOLD: Duration = Duration::from_micros(30);
/// The acquisitions of each thread in a round.
const TURNS: usize = 250;
pub const RELEASES: usize = 2 * TURNS;

/// Returns the median hand-over of a lease in one round.
pub fn of_lease() -> Duration {
    let leases = Leases::<u64>::default();
    let holders = ["ann", "bob"].map(|name| leases.holder(name, TERM));
    // By default, a blocking request waits outside the queue at first, and the releasing thread could overtake it.
    to_and_fro(|me| holders[me].acquire(1).strict_fifo().wait().expect("it is passed on"), drop)
}

/// Returns the median hand-over of a `parking_lot` mutex with a fair unlock in one round.
pub fn of_mutex() -> Duration {
    let mutex = parking_lot::Mutex::new(());
    to_and_fro(|_| mutex.lock(), MutexGuard::unlock_fair)
}

fn spin(time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {
        spin_loop();
    }
}

/// Returns the median time from just before a release to the return of the other thread's acquisition. Two threads pass
/// one resource to and fro.
fn to_and_fro<G>(acquire: impl Fn(usize) -> G + Sync, release: impl Fn(G) + Sync) -> Duration {
    let (start, released) = (Instant::now(), AtomicU64::new(0));
    let now = || start.elapsed().as_nanos() as u64;
    let run = |me: usize| {
        let _pinned = pin(me, 2);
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
    let mut took = thread::scope(|scope| {
        let other = scope.spawn(|| run(1));
        let own = run(0);
        [own, other.join().expect("a measured thread")].concat()
    });
    // Only hand-overs are timed. On busy CPUs, many releases find that the other thread has yet to queue.
    assert!(took.len() > RELEASES / 10, "only {} of {RELEASES} releases handed over", took.len());
    // The median leaves out the first acquisition, which found the resource free.
    took.sort_unstable();
    Duration::from_nanos(took[took.len() / 2])
}
