//! Jobs in rayon pools, each of which owns an account through a lease. `docs/frameworks.md` explains the recipe.
//! Run it with `cargo run -p demos --bin rayon`.

#[path = "checks/rayon.rs"]
mod checks;
#[path = "checks/harness.rs"]
mod harness;

use leasehold::{Lease, Lost, Token};
use rayon::{ThreadPoolBuildError, ThreadPoolBuilder};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

type Error = Box<dyn std::error::Error>;

/// How long a job may wait for a worker.
const QUEUE_LIMIT: Duration = Duration::from_secs(60);

type Job = Box<dyn FnOnce() + Send>;

/// Starts workers that run one job at a time, each in its own pool of `threads` threads.
fn start(workers: usize, threads: usize) -> Result<Sender<Job>, ThreadPoolBuildError> {
    let (queue, jobs) = mpsc::channel::<Job>();
    let jobs = Arc::new(Mutex::new(jobs));
    for _ in 0..workers {
        let pool = ThreadPoolBuilder::new().num_threads(threads).build()?;
        let jobs = jobs.clone();
        thread::spawn(move || {
            let next = || jobs.lock().unwrap().recv();
            while let Ok(job) = next() {
                // A panic releases the lease, and closes the job's channel.
                let _ = catch_unwind(AssertUnwindSafe(|| pool.install(job)));
            }
        });
    }
    Ok(queue)
}

/// Runs a job under a lease that was acquired outside the pools.
fn spawn<T: Send + 'static>(
    queue: &Sender<Job>,
    mut lease: Lease,
    job: impl FnOnce(Token) -> T + Send + 'static,
) -> Result<Receiver<Result<T, Lost>>, Lost> {
    let (sender, receiver) = mpsc::channel();
    lease.renew_for(QUEUE_LIMIT)?; // Time in the queue is not a hang.
    let job = move || {
        let result = lease.renew().map(job); // The job has one term from here.
        drop(lease);
        let _ = sender.send(result); // The caller may have gone.
    };
    queue.send(Box::new(job)).expect("the workers outlive their queue");
    Ok(receiver)
}

fn main() -> Result<(), Error> {
    checks::all()
}
