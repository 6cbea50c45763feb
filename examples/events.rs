//! One thread learns how each lease of a pool ends. It gives a job whose worker hangs, or gives up, to another worker.
//! A job that always fails is abandoned after three attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::thread::{self, Scope};
use std::time::Duration;

use leasehold::{Holder, Leases};

const MAX_ATTEMPTS: u32 = 3;
const ALWAYS_FAILS: u64 = 4;

struct Pool {
    holder: Holder<u64>,
    finished: Mutex<BTreeSet<u64>>,
}

impl Pool {
    /// Starts a worker for a job, which may hang in the middle.
    fn start<'s>(&'s self, scope: &'s Scope<'s, '_>, job: u64, hangs: bool) {
        scope.spawn(move || {
            let mut lease = self.holder.acquire(job).wait().expect("the leases are not closed");
            if job == ALWAYS_FAILS {
                return;
            }
            for step in 0..3 {
                if hangs && step == 1 {
                    thread::sleep(Duration::from_secs(1));
                }
                if let Err(lost) = lease.renew() {
                    return println!("worker of job {job}: {lost}");
                }
                thread::sleep(Duration::from_millis(20));
            }
            // Before the lease ends, so that the thread that learns of its end finds the job finished.
            self.finished.lock().unwrap().insert(job);
        });
    }
}

fn main() {
    let leases = Leases::<u64>::default();
    let mut ends = leases.ends(); // Before the work, so that no end is missed.
    let holder = leases.holder("pool", Duration::from_millis(200));
    let pool = Pool { holder, finished: Mutex::default() };
    thread::scope(|scope| {
        let mut attempts = BTreeMap::new(); // Of the jobs that are still running.
        for job in 1..=4 {
            attempts.insert(job, 1);
            pool.start(scope, job, job == 2);
        }
        while !attempts.is_empty() {
            let end = ends.recv().expect("the leases are not closed");
            let job = end.key;
            println!("job {job}: {}", end.cause);
            let attempt = attempts.remove(&job).expect("each attempt ends once");
            // A lease that is dropped by a panic or an early return ends like one that is released.
            if pool.finished.lock().unwrap().contains(&job) {
                continue;
            }
            if attempt == MAX_ATTEMPTS {
                println!("job {job} is abandoned");
                continue;
            }
            attempts.insert(job, attempt + 1);
            pool.start(scope, job, false);
        }
    });
}
