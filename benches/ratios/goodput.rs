//! How many requests for an overloaded key are served when the executor is behind, beside tokio's types under `timeout`.
//!
//! All sides run together on one runtime, so they see the same lag. Busy tasks cause that: each works for
//! [`WORK`] and yields.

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

use crate::report::Report;

const LAGS_MS: [u64; 4] = [0, 10, 100, 1_000];
/// The passes of the run queue that are counted, at every pace. In fewer, a peer might serve nothing.
const PASSES: u32 = 30;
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
/// The name in a cell, our side, and its peer.
const PAIRS: [(&str, Side, Side); 3] = [
    ("leases", Side::Leases, Side::Mutex),
    ("lock", Side::KeyedLock, Side::Mutex),
    ("permits", Side::Permits, Side::Semaphore),
];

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

/// Runs all sides under one lag, if one of their cells is selected.
fn measure(report: &Report, threads: usize, lag: Duration) {
    let cell = |name| format!("goodput_t{threads}_{}ms_{name}/tokio", lag.as_millis());
    if !PAIRS.iter().any(|&(name, ..)| report.wants(&cell(name))) {
        return;
    }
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
    let time = (PASSES * lag).max(Duration::from_secs(4));
    let (served, passes) = run_for(time);

    let lag_nanos = time.as_nanos().checked_div(passes.into()).unwrap_or(0);
    for (name, ours, peer) in PAIRS {
        let [our_rate, peer_rate] = [ours, peer].map(|it| served[it as usize] / time.as_secs_f64());
        assert!(peer_rate > 0.0, "{peer:?} has served nothing");
        let rates = format!("ours_per_s {our_rate:.2} ref_per_s {peer_rate:.2}");
        let share = our_rate / peer_rate;
        report.cell(&cell(name), &format!("{rates} share {share:.3} lag_ns {lag_nanos}"));
    }
}

pub(crate) fn goodput(report: &Report) {
    for threads in [1, 2] {
        for lag in LAGS_MS {
            measure(report, threads, Duration::from_millis(lag));
        }
    }
}
