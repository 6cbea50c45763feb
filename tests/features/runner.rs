//! A runner beside a `tracing` subscriber that blocks.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, RwLock, mpsc};
use std::thread;
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::runner::{Job, Runner, Running};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::support::hazards::{PATIENCE, eventually};
use crate::support::{LIMIT, TERM, World, own_process};

/// Counts events, and blocks in each while the gate is locked.
#[derive(Clone, Default)]
struct Blocking {
    gate: Arc<RwLock<()>>,
    events: Arc<AtomicUsize>,
}

impl<S: Subscriber> Layer<S> for Blocking {
    fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
        self.events.fetch_add(1, SeqCst);
        drop(self.gate.read());
    }
}

/// Renews a job too late while the subscriber blocks. `start` runs a handler that sends its job, and never returns.
fn renew_late(start: impl FnOnce(Runner<(), u64>, mpsc::Sender<Job<(), u64>>) -> Running) {
    let subscriber = Blocking::default();
    let global = tracing_subscriber::registry().with(subscriber.clone());
    tracing::subscriber::set_global_default(global).unwrap();
    let closed = subscriber.gate.write().unwrap();

    let world = World::new();
    let jobs = Claims::from(world.table.clone()).max_attempts(1);
    (1..=2).for_each(|key| jobs.push(key, ()).unwrap());
    let (started, starts) = mpsc::channel();
    let running = start(jobs.runner("ann", TERM), started);
    let job = starts.recv_timeout(PATIENCE).unwrap();

    // Without a sweep, the renewal is the first to see the expiry.
    world.clock.advance(LIMIT);
    let late = thread::spawn(move || job.renew());
    eventually("the subscriber blocks", || subscriber.events.load(SeqCst) > 0);
    starts.recv_timeout(PATIENCE).expect("the next job starts");
    let summary = running.shutdown(Duration::ZERO).wait_timeout(PATIENCE).unwrap().unwrap();
    assert_eq!((summary.failed, summary.returned), (1, 1));

    drop(closed);
    assert!(late.join().unwrap().is_err());
    eventually("the late release is logged too", || subscriber.events.load(SeqCst) >= 2);
}

#[test]
fn a_blocked_subscriber_does_not_stall_a_runner_of_threads() {
    own_process!();
    renew_late(|runner, started| {
        let handler = move |job| started.send(job).map(|()| thread::sleep(Duration::MAX));
        runner.spawn_threads(handler).unwrap()
    });
}

#[test]
fn a_blocked_subscriber_does_not_stall_a_runner_of_tasks() {
    own_process!();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let executor = runtime.handle().clone();
    renew_late(|runner, started| {
        let handler = move |job| {
            started.send(job).unwrap();
            std::future::pending::<Result<(), Infallible>>()
        };
        runner.spawn_tasks(move |task| executor.spawn(task), handler).unwrap()
    });
}

#[test]
fn a_blocked_subscriber_does_not_stall_a_worker_whose_jobs_fail() {
    own_process!();
    let subscriber = Blocking::default();
    let global = tracing_subscriber::registry().with(subscriber.clone());
    tracing::subscriber::set_global_default(global).unwrap();
    let closed = subscriber.gate.write().unwrap();

    let jobs = Claims::from(World::new().table).max_attempts(1);
    (1..=2).for_each(|key| jobs.push(key, ()).unwrap());
    let _running = jobs.runner("ann", TERM).spawn_threads(|_| Err("failed")).unwrap();
    eventually("both jobs are buried", || jobs.stats().buried == 2);
    drop(closed);
    eventually("the attempts and burials are logged", || subscriber.events.load(SeqCst) == 4);
}
