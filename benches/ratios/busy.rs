//! Idle leases that are wanted, on one tokio thread that is idle, is busy, stalls, and blocks.
//!
//! `jobs` wait in a runner, and `actors` each have a standby on another thread. The TTL is one second.
//!
//! | Field | Meaning |
//! |---|---|
//! | `cpu_percent` | the CPU time of the process, in percent of one core, while the thread has nothing else to do |
//! | `lost` | the leases lost in five terms, during which two tasks pass a message back and forth and work on it |
//! | `wake_ms` | the longest time in those terms from a send on another thread until its task runs |
//! | `lost_after_stall` | the leases lost by five terms after the thread has also stalled for 0.7 terms |
//! | `blocked_terms` | the terms from a block of the thread until the last lease has passed on; absent if none was left |

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use cpu_time::ProcessTime;
use leasehold::Leases;
use leasehold::claims::Claims;
use leasehold::runner::Job;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::unbounded_channel;

use crate::report::Report;

const TERM: Duration = Duration::from_secs(1);
/// The number of leases, and the microseconds of work on each message.
const LOADS: [(u64, u64); 3] = [(12, 200), (2_000, 200), (50_000, 50)];

/// Returns the number of leases that have passed on.
type PassedOn = Box<dyn Fn() -> u64>;
/// Starts so many idle tasks, and returns once all of them wait.
type Start = fn(&Handle, u64) -> PassedOn;

pub(crate) fn busy(report: &Report) {
    for (count, step) in LOADS {
        for (side, start) in [("jobs", start_jobs as Start), ("actors", start_actors)] {
            let name = format!("busy/{side}_{count}");
            if report.wants(&name) {
                report.cell(&name, &measure(start, count, Duration::from_micros(step)));
            }
        }
    }
}

/// Returns the fields of a cell. Its threads stay blocked, and so take no CPU time from later cells.
fn measure(start: Start, count: u64, step: Duration) -> String {
    let executor = start_executor();
    let passed_on = start(&executor, count);
    thread::sleep(TERM);
    let cpu = ProcessTime::now();
    thread::sleep(TERM * 2);
    let cpu_percent = 100.0 * cpu.elapsed().div_duration_f64(TERM * 2);

    let stall = keep_busy(&executor, step);
    let wake_ms = longest_wake_up(&executor, TERM * 5).as_secs_f64() * 1e3;
    let lost = passed_on();

    stall(TERM * 7 / 10);
    thread::sleep(TERM * 6);
    let lost_after_stall = passed_on();

    let mut fields = format!(
        "cpu_percent {cpu_percent:.2} lost {lost} wake_ms {wake_ms:.1} lost_after_stall {lost_after_stall}"
    );
    let blocked_at = Instant::now();
    stall(Duration::MAX);
    while passed_on() < count {
        assert!(blocked_at.elapsed() < TERM * 30, "the leases of a blocked thread pass on");
        thread::sleep(TERM / 20);
    }
    if lost_after_stall < count {
        fields += &format!(" blocked_terms {:.1}", blocked_at.elapsed().div_duration_f64(TERM));
    }
    fields
}

fn start_executor() -> Handle {
    let runtime = Builder::new_current_thread().build().unwrap();
    let handle = runtime.handle().clone();
    thread::spawn(move || runtime.block_on(pending::<()>()));
    handle
}

fn start_jobs(executor: &Handle, count: u64) -> PassedOn {
    let jobs = Claims::<u64, ()>::default().max_attempts(1);
    for key in 0..count {
        jobs.push(key, ()).unwrap();
    }
    let (starts, started) = mpsc::channel();
    let handler = move |job: Job<(), u64>| {
        starts.send(()).unwrap();
        async move { job.renew_until(pending::<()>()).await }
    };
    let executor = executor.clone();
    let runner = jobs.runner("runner", TERM).concurrency(count as usize).on_failure(|_| ());
    let running = runner.spawn_tasks(move |task| executor.spawn(task), handler).unwrap();
    started.iter().take(count as usize).for_each(drop);
    Box::new(move || {
        let _running = &running;
        jobs.metrics().dead_letters
    })
}

fn start_actors(executor: &Handle, count: u64) -> PassedOn {
    let holder = Leases::<u64>::default().holder("actor", TERM);
    let (starts, started) = mpsc::channel();
    for key in 0..count {
        let (request, starts) = (holder.acquire(key), starts.clone());
        executor.spawn(async move {
            let mut lease = request.await.unwrap();
            starts.send(key).unwrap();
            _ = lease.renew_until(pending::<()>()).await;
        });
    }
    let standbys = start_executor();
    let passed_on = Arc::new(AtomicU64::new(0));
    for key in started.iter().take(count as usize) {
        let (request, passed_on) = (holder.acquire(key), passed_on.clone());
        standbys.spawn(async move {
            drop(request.await.unwrap());
            // Relaxed: it publishes nothing.
            passed_on.fetch_add(1, Ordering::Relaxed);
        });
    }
    // Relaxed: as above.
    Box::new(move || passed_on.load(Ordering::Relaxed))
}

/// Starts two tasks that work for `step` on each message. Returns a function that makes their next step stall.
fn keep_busy(executor: &Handle, step: Duration) -> impl Fn(Duration) + use<> {
    let (to_first, first) = unbounded_channel();
    let (to_second, second) = unbounded_channel();
    // A task that brings the stall would queue behind the probes, so the message has its receiver.
    let (stall, stalls) = mpsc::channel();
    to_first.send(stalls).unwrap();
    for (mut inbox, peer) in [(first, to_second), (second, to_first)] {
        executor.spawn(async move {
            while let Some(stalls) = inbox.recv().await {
                let began = Instant::now();
                if let Ok(time) = stalls.try_recv() {
                    thread::sleep(time);
                }
                while began.elapsed() < step {
                    std::hint::spin_loop();
                }
                peer.send(stalls).unwrap();
            }
        });
    }
    move |time| stall.send(time).unwrap()
}

/// Wakes a task from this thread every 50 ms for `time`, and returns the longest delay until it ran.
fn longest_wake_up(executor: &Handle, time: Duration) -> Duration {
    let (ping, mut pings) = unbounded_channel::<Instant>();
    let (pong, pongs) = mpsc::channel();
    executor.spawn(async move {
        while let Some(sent_at) = pings.recv().await {
            _ = pong.send(sent_at.elapsed());
        }
    });
    let end = Instant::now() + time;
    let mut longest = Duration::ZERO;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        let sent_at = Instant::now();
        ping.send(sent_at).unwrap();
        // A task that has not run by the end counts with its delay so far.
        longest = longest.max(pongs.recv_timeout(left).unwrap_or_else(|_| sent_at.elapsed()));
        thread::sleep(Duration::from_millis(50));
    }
    longest
}
