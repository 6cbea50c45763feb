//! Threads queue behind one long hold, and then each locks that key again and again: the recipe for a lock convoy.

use std::hint::spin_loop;
use std::thread;
use std::time::{Duration, Instant};

use bench_support::leases::TERM;
use cpu_time::ProcessTime;
use leasehold::{KeyedLock, KeyedRwLock, Leases};

use crate::measure::{Figure, Pace};
use crate::report::Report;

const REQUESTS: u32 = 64_000;
const HOLD: Duration = Duration::from_nanos(200);
/// The first hold, during which all threads start and queue.
const LONG_HOLD: Duration = Duration::from_millis(50);

pub(crate) fn convoys(report: &Report, pace: Pace) {
    let locks = KeyedRwLock::<u64>::new();
    let holder = Leases::<u64>::default().holder("me", TERM);
    cell(report, pace, "write", 128, &|| locks.write(1).wait());
    // Every tenth request writes.
    let mixed = || match fastrand::u8(..10) {
        0 => (Some(locks.write(1).wait()), None),
        _ => (None, Some(locks.read(1).wait())),
    };
    cell(report, pace, "mixed", 128, &mixed);
    // As many as in tokio's blocking pool.
    cell(report, pace, "mixed", 512, &mixed);
    cell(report, pace, "permit", 128, &|| holder.permit(1, 1).wait().unwrap());
}

fn cell<G>(report: &Report, pace: Pace, kind: &str, threads: u32, lock: &(dyn Fn() -> G + Sync)) {
    let name = format!("convoy_{kind}_t{threads}/lock");
    if !report.wants(&name) {
        return;
    }
    let plain = KeyedLock::<u64>::new();
    let plain = || plain.lock(1).wait();
    let round = |_| (cpu_nanos_each(threads, lock), cpu_nanos_each(threads, &plain));
    let (ours, reference): (Vec<_>, Vec<_>) = (0..pace.long_rounds()).map(round).unzip();
    report.times(&name, Figure::of(&ours, &reference));
}

/// Returns the process's CPU time per request, from the end of the long hold.
fn cpu_nanos_each<G>(threads: u32, lock: &(dyn Fn() -> G + Sync)) -> f64 {
    let request = || {
        let _guard = lock();
        let began = Instant::now();
        while began.elapsed() < HOLD {
            spin_loop();
        }
    };
    let began = thread::scope(|scope| {
        let _first = lock();
        for _ in 0..threads {
            scope.spawn(|| (0..REQUESTS / threads).for_each(|_| request()));
        }
        thread::sleep(LONG_HOLD);
        ProcessTime::now()
    });
    began.elapsed().as_nanos() as f64 / f64::from(REQUESTS)
}
