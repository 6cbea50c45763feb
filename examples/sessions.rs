//! A scheduler whose workers register, send heartbeats and vanish. The jobs of a vanished worker are queued again.
//!
//! The scheduler keeps no guard for a worker. As over a network, each call brings the worker's name and token.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use leasehold::Sessions;
use leasehold::sessions::{SessionError, SessionToken};

const TTL: Duration = Duration::from_millis(200);
const JOBS: u32 = 30;

#[derive(Default)]
struct Scheduler {
    /// Each worker's session holds the jobs that it has taken.
    workers: Sessions<String, Vec<u32>>,
    queue: Mutex<VecDeque<u32>>,
    done: Mutex<BTreeSet<u32>>,
}

impl Scheduler {
    fn register(&self, worker: &str) -> SessionToken {
        self.workers.try_insert(worker, Vec::new(), TTL).expect("the name is free")
    }

    /// Renews the worker's session, and gives it a job if there is one.
    fn heartbeat(&self, worker: &str, token: SessionToken) -> Result<Option<u32>, SessionError> {
        self.workers.renew(worker, token, TTL)?;
        self.workers.update(worker, token, |jobs| {
            self.queue.lock().unwrap().pop_front().inspect(|&job| jobs.push(job))
        })
    }

    /// Accepts a result, unless the worker's session has expired and its jobs belong to others.
    fn finish(&self, worker: &str, token: SessionToken, job: u32) -> Result<(), SessionError> {
        self.workers.update(worker, token, |jobs| {
            jobs.retain(|&taken| taken != job);
            assert!(self.done.lock().unwrap().insert(job), "job {job} was finished twice");
        })
    }
}

/// Works until all jobs are done. Fails if the worker was too slow for its TTL.
fn work(scheduler: &Scheduler, name: &str) -> Result<(), SessionError> {
    let token = scheduler.register(name);
    while scheduler.done.lock().unwrap().len() < JOBS as usize {
        let job = scheduler.heartbeat(name, token)?;
        thread::sleep(Duration::from_millis(2));
        job.map_or(Ok(()), |job| scheduler.finish(name, token, job))?;
    }
    scheduler.workers.remove(name, token).map(drop)
}

fn main() {
    let scheduler = &Scheduler { queue: Mutex::new((0..JOBS).collect()), ..Scheduler::default() };
    let mut expired = scheduler.workers.expired();

    // This worker takes three jobs and vanishes.
    let ghost = scheduler.register("ghost");
    let taken = [(); 3].map(|()| scheduler.heartbeat("ghost", ghost));

    thread::scope(|scope| {
        let workers =
            ["ann", "bob"].map(|name| scope.spawn(move || while work(scheduler, name).is_err() {}));
        while !workers.iter().all(|worker| worker.is_finished()) {
            if let Ok(worker) = expired.recv_timeout(TTL) {
                println!("{} vanished: jobs {:?} are queued again", worker.key, worker.value);
                scheduler.queue.lock().unwrap().extend(worker.value);
            }
        }
    });

    assert!(scheduler.done.lock().unwrap().iter().copied().eq(0..JOBS));
    assert!(scheduler.workers.is_empty());
    for job in taken.into_iter().flatten().flatten() {
        let error = scheduler.finish("ghost", ghost, job).unwrap_err();
        println!("ghost's late result for job {job} is rejected: {error}");
    }
    println!("all {JOBS} jobs were finished exactly once");
}
