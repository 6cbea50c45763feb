//! Thousands of idle leases that are wanted, with default settings, on real executors that are busy, stall and block.
//!
//! The executors' work is a sleep. To its other tasks that is the same as computing, and all cases can run at once.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::schedules::sized;
use leasehold::claims::Claims;
use leasehold::grantor::Timing;
use leasehold::runner::{Job, Task};
use leasehold::testing::store::Store;
use leasehold::{Lease, Leases};
use support::own_process;
use tokio::runtime::Builder;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::LocalSet;

/// The time that a busy task takes for one message.
const STEP: Duration = Duration::from_millis(1);
/// tokio runs a task that another thread has woken within so many polls.
const STEPS_PER_TURN: usize = 64;
/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
enum Flavour {
    TokioCurrentThread,
    TokioMultiThread,
    LocalSet,
    AsyncExecutor,
    FuturesPool,
}

/// Runs until the process ends.
struct Executor {
    spawn: Arc<dyn Fn(Task) + Send + Sync>,
    threads: usize,
}

impl Executor {
    fn start(flavour: Flavour) -> Self {
        let single_threaded = || Builder::new_current_thread().build().unwrap();
        match flavour {
            Flavour::TokioCurrentThread => {
                let runtime = single_threaded();
                let handle = runtime.handle().clone();
                thread::spawn(move || runtime.block_on(pending::<()>()));
                Self { spawn: Arc::new(move |task| drop(handle.spawn(task))), threads: 1 }
            }
            Flavour::TokioMultiThread => {
                let runtime = Builder::new_multi_thread().worker_threads(3).build().unwrap();
                // Dropping it would wait for its blocked threads.
                let runtime = &*Box::leak(Box::new(runtime));
                Self { spawn: Arc::new(|task| drop(runtime.spawn(task))), threads: 3 }
            }
            Flavour::LocalSet => {
                let (sender, mut tasks) = unbounded_channel::<Task>();
                let spawn_all = async move {
                    while let Some(task) = tasks.recv().await {
                        tokio::task::spawn_local(task);
                    }
                };
                thread::spawn(move || LocalSet::new().block_on(&single_threaded(), spawn_all));
                Self { spawn: Arc::new(move |task| drop(sender.send(task))), threads: 1 }
            }
            Flavour::AsyncExecutor => {
                let executor = &*Box::leak(Box::new(async_executor::Executor::new()));
                for _ in 0..2 {
                    thread::spawn(|| pollster::block_on(executor.run(pending::<()>())));
                }
                Self { spawn: Arc::new(|task| executor.spawn(task).detach()), threads: 2 }
            }
            Flavour::FuturesPool => {
                let pool = futures_executor::ThreadPool::builder().pool_size(2).create().unwrap();
                Self { spawn: Arc::new(move |task| pool.spawn_ok(task)), threads: 2 }
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        (self.spawn)(Box::pin(task));
    }
}

/// Keeps an executor busy: each thread has two tasks that pass a message back and forth.
struct Load {
    executor: Executor,
    stopped_until: Mutex<Instant>,
    /// The longest time for [`STEPS_PER_TURN`] steps.
    slowest_turn: Mutex<Duration>,
}

impl Load {
    fn start(executor: Executor) -> Arc<Self> {
        let stopped_until = Mutex::new(Instant::now());
        let load = Arc::new(Self { executor, stopped_until, slowest_turn: Mutex::default() });
        for _ in 0..load.executor.threads {
            let (to_first, first) = unbounded_channel();
            let (to_second, second) = unbounded_channel();
            to_first.send(vec![Instant::now(); STEPS_PER_TURN]).unwrap();
            for (mut inbox, peer) in [(first, to_second), (second, to_first)] {
                let own = load.clone();
                load.executor.spawn(async move {
                    while let Some(mut latest_steps) = inbox.recv().await {
                        own.step(&mut latest_steps);
                        _ = peer.send(latest_steps);
                    }
                });
            }
        }
        load
    }

    fn step(&self, latest_steps: &mut Vec<Instant>) {
        thread::sleep(STEP);
        self.sleep_while_stopped();
        let turn = latest_steps.remove(0).elapsed();
        latest_steps.push(Instant::now());
        let mut slowest = self.slowest_turn.lock().unwrap();
        *slowest = turn.max(*slowest);
    }

    fn sleep_while_stopped(&self) {
        let end = *self.stopped_until.lock().unwrap();
        thread::sleep(end.saturating_duration_since(Instant::now()));
    }

    /// Makes every thread of the executor sleep.
    fn stop_for(self: &Arc<Self>, time: Duration) {
        *self.stopped_until.lock().unwrap() = Instant::now() + time;
        // Two pairs may share a thread, and leave another one idle.
        for _ in 0..self.executor.threads {
            let load = self.clone();
            self.executor.spawn(async move { load.sleep_while_stopped() });
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Idle {
    /// They wait in a runner.
    Jobs,
    /// Each has a standby on another executor.
    Actors,
    /// The same with remote leases, which timers renew.
    RemoteActors,
}

/// Returns the number of leases that have passed on.
type PassedOn = Box<dyn Fn() -> usize>;

impl Idle {
    fn count(self) -> usize {
        match self {
            Self::Jobs | Self::Actors => sized(200, 2_000),
            Self::RemoteActors => sized(30, 300),
        }
    }

    /// Returns once all tasks wait.
    fn start(self, executor: &Executor, term: Duration) -> PassedOn {
        match self {
            Self::Jobs => start_jobs(executor, self.count(), term),
            Self::Actors => start_actors(executor, &Leases::default(), self.count(), term),
            Self::RemoteActors => {
                let grantor = Store::new().connect(Timing::new(PATIENCE).unwrap());
                start_actors(executor, &Leases::on(grantor), self.count(), term)
            }
        }
    }
}

fn start_jobs(executor: &Executor, count: usize, term: Duration) -> PassedOn {
    let jobs = Claims::<u64, u64>::default().max_attempts(1);
    for key in 0..count as u64 {
        jobs.push(key, key).unwrap();
    }
    let (starts, started) = mpsc::channel();
    let failures = starts.clone();
    let handler = move |job: Job<u64, u64>| {
        _ = starts.send(());
        async move { job.renew_until(pending::<()>()).await }
    };
    let spawn = executor.spawn.clone();
    let runner = jobs.runner("runner", term).concurrency(count);
    // A job can be lost before its handler starts, and the test must not wait for that start.
    let runner = runner.on_failure(move |_| _ = failures.send(()));
    let running = runner.spawn_tasks(move |task| spawn(task), handler).unwrap();
    for _ in 0..count {
        started.recv_timeout(PATIENCE).unwrap();
    }
    Box::new(move || {
        let _running = &running;
        jobs.buried().len()
    })
}

fn start_actors(
    executor: &Executor,
    leases: &Leases<u64>,
    count: usize,
    term: Duration,
) -> PassedOn {
    let (starts, started) = mpsc::channel();
    let actor = leases.holder("actor", term);
    for key in 0..count as u64 {
        let (request, starts) = (actor.acquire(key), starts.clone());
        executor.spawn(async move {
            let mut lease = request.await.unwrap();
            starts.send(key).unwrap();
            _ = lease.renew_until(pending::<()>()).await;
        });
    }
    let standbys = Executor::start(Flavour::TokioCurrentThread);
    let standby = leases.holder("standby", term);
    let passed_on = Arc::new(AtomicUsize::new(0));
    for _ in 0..count {
        let request = standby.acquire(started.recv_timeout(PATIENCE).unwrap());
        let passed_on = passed_on.clone();
        standbys.spawn(async move {
            drop(request.await.unwrap());
            passed_on.fetch_add(1, SeqCst);
        });
    }
    Box::new(move || passed_on.load(SeqCst))
}

/// An outcome that an overloaded machine can cause. The case is repeated with a longer term.
#[derive(Debug)]
enum Inconclusive {
    /// The executor or the renewal thread did not run for so long that it was right to lose leases.
    Starved,
    /// Some keys of the blocked executor were still held after the three terms of the guarantee, and two for a slow sweeper.
    PassedOnLate,
}

/// Returns a lease that is lost if the renewal thread is ever late by a fifth of `term`. It is never probed.
fn witness_of_renewals(term: Duration) -> Lease<u64> {
    let leases = Leases::on(Store::new().connect(Timing::new(PATIENCE).unwrap()));
    let mut witness = leases.holder("witness", term / 4).acquire(0).wait().unwrap();
    _ = witness.renew_for(Duration::MAX);
    witness
}

fn be_busy_stall_and_block(
    flavour: Flavour,
    idle: Idle,
    term: Duration,
) -> Result<(), Inconclusive> {
    let executor = Executor::start(flavour);
    let witness = matches!(idle, Idle::RemoteActors).then(|| witness_of_renewals(term));
    let passed_on = idle.start(&executor, term);

    let load = Load::start(executor);
    thread::sleep(term * 3);
    let lost_while_busy = passed_on();

    load.stop_for(term / 2);
    thread::sleep(term * 5 / 2);
    let lost_after_stall = passed_on();

    load.stop_for(PATIENCE * 10);
    let was_slow = *load.slowest_turn.lock().unwrap() > term * 7 / 8;
    let were_renewals_late = witness.is_some_and(|witness| witness.check().is_err());
    if lost_after_stall > 0 && (was_slow || were_renewals_late) {
        return Err(Inconclusive::Starved);
    }
    assert_eq!((lost_while_busy, lost_after_stall), (0, 0), "healthy leases were lost");

    let blocked_at = Instant::now();
    while passed_on() < idle.count() {
        if blocked_at.elapsed() > term * 5 {
            return Err(Inconclusive::PassedOnLate);
        }
        thread::sleep(term / 8);
    }
    Ok(())
}

#[test]
#[ignore = "slow: it waits for real terms"]
fn an_executor_loses_its_idle_leases_only_when_it_blocks() {
    own_process!();
    let flavours = [
        Flavour::TokioCurrentThread,
        Flavour::TokioMultiThread,
        Flavour::LocalSet,
        Flavour::AsyncExecutor,
        Flavour::FuturesPool,
    ];
    let mut cases = Vec::new();
    for flavour in flavours {
        for idle in [Idle::Jobs, Idle::Actors, Idle::RemoteActors] {
            let run = move || {
                for term in [2, 6, 18].map(Duration::from_secs) {
                    match be_busy_stall_and_block(flavour, idle, term) {
                        Ok(()) => return,
                        Err(why) => println!("{idle:?} on {flavour:?}, {term:?}: {why:?}"),
                    }
                }
                panic!("no term was long enough");
            };
            let name = format!("{idle:?} on {flavour:?}");
            cases.push((name.clone(), thread::Builder::new().name(name).spawn(run).unwrap()));
        }
    }
    let failed = cases.into_iter().filter_map(|(name, case)| case.join().err().map(|_| name));
    assert_eq!(Vec::from_iter(failed), [""; 0]);
}
