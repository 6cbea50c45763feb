//! The runner, and what a service would use without it. No peer has keys, heartbeats or fencing tokens.

use std::convert::Infallible;
use std::hint::black_box;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use apalis::layers::retry::RetryPolicy;
use apalis::prelude::{
    BoxDynError, MemorySink, MemoryStorage, Task, WorkerBuilder, WorkerBuilderExt,
};
use futures::{FutureExt, SinkExt, StreamExt};
use leasehold::claims::Claims;
use leasehold::runner::Job;
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::yield_now;
use tokio::time::timeout;

/// The term, and the limit of every timeout.
const TERM: Duration = Duration::from_secs(30);
/// The concurrency on tasks, and on threads.
const TASKS: usize = 32;
const THREADS: usize = 4;

/// Pushes the job with this key.
pub(super) type Push = Arc<dyn Fn(u64) + Send + Sync>;
/// The name in the cells, and a function that starts the workers. It must be called in a runtime.
pub(super) type Queue = (&'static str, fn() -> Push);

pub(super) const ON_TASKS: &[Queue] = &[
    ("runner", runner_on_tasks),
    ("loop", loop_on_tasks),
    ("apalis", apalis),
    ("tokio", task_per_job),
    ("channel", channel_to_tasks),
];
pub(super) const ON_THREADS: &[Queue] = &[
    ("runner", runner_on_threads),
    ("loop", loop_on_threads),
    ("tokio", spawn_blocking),
    ("channel", channel_to_threads),
];

/// The jobs in flight. The queues take turns, so they share it.
pub(super) static BATCH: Batch = Batch { left: AtomicU64::new(0), done: Notify::const_new() };

pub(super) struct Batch {
    left: AtomicU64,
    done: Notify,
}

impl Batch {
    /// Pushes a job for each key, and waits for their handlers.
    pub(super) async fn run(&self, keys: Range<u64>, push: &Push) {
        // Relaxed, here and in `finish`: the queue and `done` order the accesses.
        let left = self.left.swap(keys.end - keys.start, Ordering::Relaxed);
        assert_eq!(left, 0, "a job has run twice");
        keys.for_each(&**push);
        self.done.notified().await;
    }

    /// Does all the work of a job.
    fn finish(&self, item: u64) {
        black_box(item);
        if self.left.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.done.notify_one();
        }
    }
}

async fn handle(item: u64) {
    yield_now().await;
    BATCH.finish(item);
}

fn push_to(jobs: Claims<u64, u64>) -> Push {
    Arc::new(move |key| jobs.push(key, key).expect("the key is new"))
}

fn runner_on_tasks() -> Push {
    let jobs = Claims::default();
    let handler = async |job: Job<u64, u64>| {
        handle(*job.item()).await;
        Ok::<_, Infallible>(())
    };
    let runner = jobs.runner("runner", TERM).concurrency(TASKS);
    let _detached = runner.spawn_tasks(tokio::spawn, handler).expect("the settings are valid");
    push_to(jobs)
}

/// Unlike the runner, it cancels no hung handler.
fn loop_on_tasks() -> Push {
    let jobs = Claims::default();
    for _ in 0..TASKS {
        let worker = jobs.worker("worker", TERM);
        tokio::spawn(async move {
            while let Ok(claim) = worker.next().await {
                handle(*claim.item()).await;
                claim.finish().expect("the term is long");
            }
        });
    }
    push_to(jobs)
}

/// Its `MemoryStorage`, with retries, a timeout and caught panics. It runs all jobs in one task.
fn apalis() -> Push {
    async fn handler(item: u64) -> Result<(), BoxDynError> {
        handle(item).await;
        Ok(())
    }
    let (sender, jobs) = futures::channel::mpsc::unbounded();
    // Clones of one sink panic when two threads use them at once, so the producer gets its own.
    let new_sink = || {
        let sender = sender.clone().sink_map_err(Into::into);
        MemorySink::new(Arc::new(futures::lock::Mutex::new(Box::new(sender))))
    };
    let worker = WorkerBuilder::new("worker")
        .backend(MemoryStorage::new_with(new_sink(), jobs.boxed()))
        .concurrency(TASKS)
        .retry(RetryPolicy::retries(5))
        .timeout(TERM)
        .catch_panic()
        .build(handler);
    tokio::spawn(worker.run());
    let sink = Mutex::new(new_sink());
    Arc::new(move |item| {
        let sent = sink.lock().send(Task::new(item)).now_or_never();
        sent.expect("it is unbounded").expect("it is open");
    })
}

/// Spawns each job under a timeout, once a semaphore admits it.
fn task_per_job() -> Push {
    let (sender, mut jobs) = mpsc::unbounded_channel();
    let limit = Arc::new(Semaphore::new(TASKS));
    tokio::spawn(async move {
        while let Some(item) = jobs.recv().await {
            let permit = limit.clone().acquire_owned().await.expect("it is open");
            tokio::spawn(async move {
                timeout(TERM, handle(item)).await.expect("the job is short");
                drop(permit);
            });
        }
    });
    Arc::new(move |item| sender.send(item).expect("it is open"))
}

fn channel_to_tasks() -> Push {
    let (sender, jobs) = async_channel::unbounded();
    for jobs in vec![jobs; TASKS] {
        tokio::spawn(async move {
            while let Ok(item) = jobs.recv().await {
                timeout(TERM, handle(item)).await.expect("the job is short");
            }
        });
    }
    Arc::new(move |item| sender.try_send(item).expect("it is open"))
}

fn runner_on_threads() -> Push {
    let jobs = Claims::default();
    let handler = |job: Job<u64, u64>| {
        BATCH.finish(*job.item());
        Ok::<_, Infallible>(())
    };
    let runner = jobs.runner("runner", TERM).concurrency(THREADS);
    let _detached = runner.spawn_threads(handler).expect("threads start");
    push_to(jobs)
}

/// Unlike the runner, it replaces no hung thread.
fn loop_on_threads() -> Push {
    let jobs = Claims::default();
    for _ in 0..THREADS {
        let worker = jobs.worker("worker", TERM);
        thread::spawn(move || {
            while let Ok(claim) = worker.next().wait() {
                BATCH.finish(*claim.item());
                claim.finish().expect("the term is long");
            }
        });
    }
    push_to(jobs)
}

fn spawn_blocking() -> Push {
    let runtime = Builder::new_current_thread().max_blocking_threads(THREADS).build();
    // A task must not drop a runtime, and the producer's task has a reference to this closure.
    let runtime = &*Box::leak(Box::new(runtime.expect("it has no drivers")));
    Arc::new(|item| drop(runtime.spawn_blocking(move || BATCH.finish(item))))
}

fn channel_to_threads() -> Push {
    let (sender, jobs) = crossbeam_channel::unbounded();
    for jobs in vec![jobs; THREADS] {
        thread::spawn(move || jobs.iter().for_each(|item| BATCH.finish(item)));
    }
    Arc::new(move |item| sender.send(item).expect("it is open"))
}
