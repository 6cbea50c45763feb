//! Threads, and tasks of tokio's runtime, in one pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use leasehold::claims::{Claims, NextError};
use leasehold::runner::Task;

use crate::support::threads::spawn;

const TERM: Duration = Duration::from_secs(60);

#[test]
fn threads_and_tasks_share_a_queue() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let (jobs, sum) = (Claims::<u64, u64>::default(), Arc::new(AtomicU64::new(0)));
    let tasks: Vec<_> = (0..10)
        .map(|number| {
            let (me, sum) = (jobs.worker(format!("task {number}"), TERM), sum.clone());
            runtime.spawn(Box::pin(async move {
                while let Ok(mut job) = me.next().await {
                    tokio::task::yield_now().await;
                    job.renew().unwrap();
                    let item = *job.item();
                    job.finish_with(|| sum.fetch_add(item, SeqCst)).unwrap();
                }
            }) as Task)
        })
        .collect();
    let threads = [0, 1].map(|number| {
        let (me, sum) = (jobs.worker(format!("thread {number}"), TERM), sum.clone());
        spawn(move || {
            while let Ok(batch) = me.next_batch(3).wait() {
                for job in batch {
                    let item = *job.item();
                    job.finish_with(|| sum.fetch_add(item, SeqCst)).unwrap();
                }
            }
        })
    });
    (1..=5_000).for_each(|key| jobs.push(key, key).unwrap());
    drop(jobs);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    tasks.into_iter().for_each(|task| runtime.block_on(task).unwrap());
    assert_eq!(sum.load(SeqCst), 5_000 * 5_001 / 2);
}

#[tokio::test]
async fn a_time_limit_needs_no_timer_of_the_runtime() {
    let jobs = Claims::<u64, u64>::default();
    let me = jobs.worker("ann", TERM);
    let late = me.next().timeout(Duration::from_millis(20)).await;
    assert_eq!(late.unwrap_err(), NextError::TimedOut);
}

/// Counts jobs, not time: a slow machine only lowers the count.
#[test]
fn a_backlog_does_not_starve_the_timers_of_tokio() {
    for concurrency in [1, 8] {
        let jobs = Claims::<u64, u64>::default();
        (0..3_000).for_each(|key| jobs.push(key, key).unwrap());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let finished = runtime.block_on(async {
            let runner = jobs.runner("ann", Duration::from_secs(3600)).concurrency(concurrency);
            let running = runner.spawn_tasks(tokio::spawn, |_| async {
                thread::sleep(Duration::from_micros(100));
                Ok::<(), String>(())
            });
            tokio::time::sleep(Duration::from_millis(10)).await;
            running.unwrap().shutdown(Duration::ZERO).await.unwrap().finished
        });
        assert!(finished < 600, "{finished} jobs ran before the timer");
    }
}
