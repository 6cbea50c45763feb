//! How many requests for an overloaded key are served when the executor is behind, beside tokio's types under `timeout`.
//!
//! All sides of a cell run together on one runtime, so they see the same lag. Busy tasks cause that: each works for
//! [`WORK`] and yields. The arguments are filters: a cell runs if its name contains one of them.

use std::future::poll_fn;
use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::{Duration, Instant};

use leasehold::{Holder, KeyedLock, Leases};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{sleep, timeout};

const LAGS_MS: [u64; 4] = [0, 10, 100, 1_000];
const WORK: Duration = Duration::from_micros(100);
/// The time between two requests of one side. That overloads each of them, also without a lag.
const INTERVAL: Duration = Duration::from_micros(400);
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a served request awaits while it holds the key.
const HOLD: Duration = Duration::from_millis(1);
const TERM: Duration = Duration::from_secs(30);
const PERMITS: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Side {
    Mutex,
    Leases,
    KeyedLock,
    Semaphore,
    Permits,
}

const SIDES: [Side; 5] =
    [Side::Mutex, Side::Leases, Side::KeyedLock, Side::Semaphore, Side::Permits];
/// Each of our sides, and its peer.
const PAIRS: [(Side, Side); 3] =
    [(Side::Leases, Side::Mutex), (Side::KeyedLock, Side::Mutex), (Side::Permits, Side::Semaphore)];

struct Service {
    mutex: Mutex<()>,
    semaphore: Semaphore,
    holder: Holder<u64>,
    lock: KeyedLock<u64>,
    began: Instant,
    /// How many requests each side has had.
    arrived: AtomicU64,
    served: [AtomicU64; SIDES.len()],
    /// The polls of one busy task.
    passes: AtomicU64,
}

impl Service {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            mutex: Mutex::new(()),
            semaphore: Semaphore::new(PERMITS),
            holder: Leases::default().holder("service", TERM),
            lock: KeyedLock::new(),
            began: Instant::now(),
            arrived: AtomicU64::new(0),
            served: Default::default(),
            passes: AtomicU64::new(0),
        })
    }

    /// Spawns the requests that have arrived since the last call.
    fn accept(self: &Arc<Self>) {
        let due = self.began.elapsed().div_duration_f64(INTERVAL) as u64;
        for _ in self.arrived.fetch_max(due, Relaxed)..due {
            for side in SIDES {
                tokio::spawn(self.clone().request(side));
            }
        }
    }

    async fn request(self: Arc<Self>, side: Side) {
        match side {
            Side::Mutex => self.serve(side, timeout(TIMEOUT, self.mutex.lock()).await).await,
            Side::Leases => self.serve(side, self.holder.acquire(1).timeout(TIMEOUT).await).await,
            Side::KeyedLock => self.serve(side, self.lock.lock(1).timeout(TIMEOUT).await).await,
            Side::Semaphore => {
                self.serve(side, timeout(TIMEOUT, self.semaphore.acquire()).await).await;
            }
            Side::Permits => {
                self.serve(side, self.holder.permit(2, PERMITS).timeout(TIMEOUT).await).await;
            }
        }
    }

    async fn serve<G, E>(&self, side: Side, granted: Result<G, E>) {
        if let Ok(_guard) = granted {
            self.served[side as usize].fetch_add(1, Relaxed);
            sleep(HOLD).await;
        }
    }

    /// Keeps the run queue behind. Requests arrive between its polls, as they do from sockets.
    async fn stay_busy(self: Arc<Self>, counts_passes: bool) {
        poll_fn(|cx| {
            let until = Instant::now() + WORK;
            self.accept();
            self.passes.fetch_add(counts_passes.into(), Relaxed);
            while Instant::now() < until {
                spin_loop();
            }
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        })
        .await;
    }
}

fn runtime(threads: usize) -> Runtime {
    let mut builder =
        if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.worker_threads(threads).enable_time().build().expect("the runtime starts")
}

/// Runs one cell, and prints its row.
fn measure(threads: usize, lag: Duration) {
    let service = Service::new();
    let runtime = runtime(threads);
    for number in 0..threads * lag.div_duration_f64(WORK).round() as usize {
        runtime.spawn(service.clone().stay_busy(number == 0));
    }
    let run_for = |time| {
        let until = Instant::now() + time;
        runtime.block_on(async {
            while Instant::now() < until {
                service.accept();
                sleep(HOLD).await;
            }
        });
        let served = service.served.each_ref().map(|count| count.swap(0, Relaxed) as f64);
        (served, service.passes.swap(0, Relaxed))
    };

    // The queues have their final length after one timeout.
    run_for(2 * TIMEOUT + 2 * lag);
    let time = (40 * lag).max(Duration::from_secs(4));
    let (served, passes) = run_for(time);

    let measured = if passes == 0 { 0.0 } else { time.as_secs_f64() * 1e3 / passes as f64 };
    print!("| {threads} | {} | {measured:.0} |", lag.as_millis());
    let target = if lag.is_zero() { 0.9 } else { 0.45 };
    for (ours, peer) in PAIRS {
        let peers = served[peer as usize];
        assert!(peers > 0.0, "{peer:?} has served nothing");
        let share = served[ours as usize] / peers;
        let verdict = if share < target { ", a miss" } else { "" };
        print!(" {share:.2} of {:.1}/s{verdict} |", peers / time.as_secs_f64());
    }
    println!();
}

fn main() {
    let filters = Vec::from_iter(std::env::args().skip(1).filter(|arg| !arg.starts_with('-')));
    println!(
        "| Threads | Lag, ms | Measured lag | `Leases` ÷ `Mutex` | `KeyedLock` ÷ `Mutex` | Permits ÷ `Semaphore` |"
    );
    println!("|---|---|---|---|---|---|");
    for threads in [1, 2] {
        for lag in LAGS_MS {
            let name = format!("t{threads}_{lag}ms");
            if filters.is_empty() || filters.iter().any(|filter| name.contains(filter)) {
                measure(threads, Duration::from_millis(lag));
            }
        }
    }
}
