//! Active tasks in a burst of spawns, with default settings on tokio itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use leasehold::Leases;
use leasehold::claims::Claims;
use leasehold::grantor::Timing;
use leasehold::runner::Job;
use leasehold::testing::store::Store;
use support::channel::{Sender, channel};
use support::own_process;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio::time::sleep;

/// The test store visits all its leases for each request, so it gets few.
const REMOTE_ACTORS: u64 = 20;
const SPAWNED_POLL: Duration = Duration::from_millis(1);
/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Clone, Copy)]
enum Executor {
    OneThread,
    FourWorkers,
}

impl Executor {
    fn build(self) -> Runtime {
        let mut builder = match self {
            Self::OneThread => Builder::new_current_thread(),
            Self::FourWorkers => Builder::new_multi_thread(),
        };
        builder.worker_threads(self.threads()).enable_time().build().unwrap()
    }

    fn threads(self) -> usize {
        match self {
            Self::OneThread => 1,
            Self::FourWorkers => 4,
        }
    }
}

/// What the tasks of one run share.
#[derive(Clone)]
struct Run {
    runtime: Handle,
    term: Duration,
    starts: Sender<()>,
    lost: Arc<AtomicUsize>,
}

impl Run {
    /// Returns what must stay alive.
    fn start_jobs(&self, count: u64) -> impl Sized + use<> {
        let jobs = Claims::<u64, u64>::default().max_attempts(1);
        (0..count).for_each(|key| jobs.push(key, key).unwrap());
        let (starts, period) = (self.starts.clone(), self.term / 4);
        let handler = move |job: Job<u64, u64>| {
            _ = starts.send(());
            async move {
                while job.renew_until(sleep(period)).await.is_ok() {}
                Err("it is lost")
            }
        };
        let (runtime, run) = (self.runtime.clone(), self.clone());
        let runner = jobs.runner("runner", self.term).concurrency(count as usize);
        let runner = runner.on_failure(move |_| {
            run.lost.fetch_add(1, SeqCst);
            // A job can be lost before its handler starts, and the test must not wait for that start.
            _ = run.starts.send(());
        });
        runner.spawn_tasks(move |task| drop(runtime.spawn(task)), handler).unwrap()
    }

    fn start_actors(&self, leases: &Leases<u64>, count: u64) {
        for key in 0..count {
            let request = leases.holder("actor", self.term).acquire(key);
            let standby = leases.holder("standby", self.term).acquire(key);
            let run = self.clone();
            self.runtime.spawn(async move {
                let mut lease = request.await.unwrap();
                tokio::spawn(async move { drop(standby.await) });
                _ = run.starts.send(());
                while lease.renew_until(sleep(run.term / 4)).await.is_ok() {}
                run.lost.fetch_add(1, SeqCst);
            });
        }
    }
}

/// Runs `count` jobs, as many actors and some remote ones, and returns how many of them lose their leases.
fn lost_in_a_backlog_of_four_terms(executor: Executor, count: u64, term: Duration) -> usize {
    let runtime = executor.build();
    let (starts, started) = channel();
    let run = Run { runtime: runtime.handle().clone(), term, starts, lost: Arc::default() };
    let (end, ended) = oneshot::channel();
    let driver = thread::spawn(move || (runtime.block_on(ended), runtime));

    let _running = run.start_jobs(count);
    run.start_actors(&Leases::default(), count);
    let remote = Leases::on(Store::new().connect(Timing::new(PATIENCE).unwrap()));
    run.start_actors(&remote, REMOTE_ACTORS);
    for _ in 0..2 * count + REMOTE_ACTORS {
        started.recv_timeout(PATIENCE).unwrap();
    }

    // To the other tasks, a sleep is the same as computing.
    let spawns = (term * 4).div_duration_f64(SPAWNED_POLL) as usize * executor.threads();
    for _ in 0..spawns {
        run.runtime.spawn(async { thread::sleep(SPAWNED_POLL) });
    }
    run.runtime.spawn(async move {
        sleep(term / 2).await;
        _ = end.send(());
    });
    // The runtime outlives the count, as the runner reports the jobs that end with it.
    let _runtime = driver.join().unwrap();
    run.lost.load(SeqCst)
}

fn assert_none_is_lost(executor: Executor, count: u64) {
    // An overloaded machine can make a task miss half a short term, and then it is rightly probed.
    for term in [1, 4, 16].map(Duration::from_secs) {
        match lost_in_a_backlog_of_four_terms(executor, count, term) {
            0 => return,
            lost => println!("{lost} leases were lost with a term of {term:?}"),
        }
    }
    panic!("no term was long enough");
}

#[test]
fn jobs_and_actors_that_wake_every_quarter_term_survive_a_burst_of_spawns() {
    own_process!();
    assert_none_is_lost(Executor::FourWorkers, 20);
}

/// Only on one thread is the local queue unbounded. A worker's queue would overflow into the backlog.
#[test]
#[ignore = "slow: it needs its full size"]
fn thousands_of_them_survive_it_on_one_thread() {
    own_process!();
    assert_none_is_lost(Executor::OneThread, 1_000);
}
