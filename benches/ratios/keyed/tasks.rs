//! Contention: 256 tokio tasks lock 64 keys, and yield while they hold one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::Leases;
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

use super::locks::TERM;
use crate::leases::key;

const TASKS: usize = 256;
const STEPS: usize = 300;
/// The number of acquisitions in one run.
pub(crate) const OPERATIONS: u32 = (TASKS * STEPS) as u32;

pub(crate) fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).build().expect("two threads can be started")
}

/// Times one run in which the tasks share a holder.
pub(crate) fn with_leases(runtime: &Runtime) -> Duration {
    let holder = Leases::<u64>::default().holder("all", TERM);
    run(runtime, holder, |holder, task| async move {
        for key in keys(task) {
            let _lease = holder.acquire(key).await.expect("there is no timeout");
            yield_now().await;
        }
    })
}

/// Times one run with a `DashMap` of tokio mutexes.
pub(crate) fn with_mutexes(runtime: &Runtime) -> Duration {
    let map = Arc::new(DashMap::<u64, Arc<tokio::sync::Mutex<()>>, RandomState>::default());
    run(runtime, map, |map, task| async move {
        for key in keys(task) {
            let mutex = map.entry(key).or_default().clone();
            let _guard = mutex.lock_owned().await;
            yield_now().await;
        }
    })
}

fn keys(task: usize) -> impl Iterator<Item = u64> {
    (task * STEPS..(task + 1) * STEPS).map(|index| key(index) >> 58)
}

fn run<T: Clone, F>(runtime: &Runtime, locks: T, task: fn(T, usize) -> F) -> Duration
where
    F: Future<Output = ()> + Send + 'static,
{
    let start = Instant::now();
    let tasks: Vec<_> =
        (0..TASKS).map(|number| runtime.spawn(task(locks.clone(), number))).collect();
    for task in tasks {
        runtime.block_on(task).expect("tasks do not panic");
    }
    start.elapsed()
}
