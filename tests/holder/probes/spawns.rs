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
use tokio::runtime::{Builder, Handle};
use tokio::time::sleep;

const WORKERS: usize = 4;
const EACH_KIND: u64 = 20;
const SPAWNED_POLL: Duration = Duration::from_millis(1);
/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(120);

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
    fn start_jobs(&self) -> impl Sized + use<> {
        let jobs = Claims::<u64, u64>::default().max_attempts(1);
        (0..EACH_KIND).for_each(|key| jobs.push(key, key).unwrap());
        let (starts, period) = (self.starts.clone(), self.term / 4);
        let handler = move |job: Job<u64, u64>| {
            _ = starts.send(());
            async move {
                while job.renew_until(sleep(period)).await.is_ok() {}
                Err("it is lost")
            }
        };
        let (runtime, lost) = (self.runtime.clone(), self.lost.clone());
        let runner = jobs.runner("runner", self.term).concurrency(EACH_KIND as usize);
        let runner = runner.on_failure(move |_| _ = lost.fetch_add(1, SeqCst));
        runner.spawn_tasks(move |task| drop(runtime.spawn(task)), handler).unwrap()
    }

    fn start_actors(&self, leases: &Leases<u64>) {
        for key in 0..EACH_KIND {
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

fn lost_in_a_backlog_of_four_terms(term: Duration) -> usize {
    let runtime =
        Builder::new_multi_thread().worker_threads(WORKERS).enable_time().build().unwrap();
    let (starts, started) = channel();
    let run = Run { runtime: runtime.handle().clone(), term, starts, lost: Arc::default() };
    let _running = run.start_jobs();
    run.start_actors(&Leases::default());
    run.start_actors(&Leases::on(Store::new().connect(Timing::new(PATIENCE).unwrap())));
    for _ in 0..3 * EACH_KIND {
        started.recv_timeout(PATIENCE).unwrap();
    }

    // To the other tasks, a sleep is the same as computing.
    let count = (term * 4).div_duration_f64(SPAWNED_POLL) as usize * WORKERS;
    for _ in 0..count {
        runtime.spawn(async { thread::sleep(SPAWNED_POLL) });
    }
    runtime.block_on(runtime.spawn(async move { sleep(term / 2).await })).unwrap();
    run.lost.load(SeqCst)
}

#[test]
fn jobs_and_actors_that_wake_every_quarter_term_survive_a_burst_of_spawns() {
    own_process!();
    // An overloaded machine can make a task miss half a short term, and then it is rightly probed.
    let mut lost = Vec::new();
    for term in [1, 3, 9].map(Duration::from_secs) {
        lost.push(lost_in_a_backlog_of_four_terms(term));
        if lost.last() == Some(&0) {
            return;
        }
    }
    panic!("leases were lost with each term: {lost:?}");
}
