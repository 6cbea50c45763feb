//! A tokio service with many requests in flight. Each locks a new key, and then queues for one of 64 connections.
//!
//! The times include the scheduler's and that queue's. The runtime has one thread, as with two, contention on the queue
//! would hide much of the difference between the locks.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use leasehold::{KeyedLock, KeyedRwLock, Leases};
use lockable::LockPool;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Barrier, Semaphore};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::tasks::{Mutexes, TERM};
use crate::measure::{Figure, Pace, Round, Side, order, quantile};
use crate::report::Report;

const TASKS: u64 = 30_000;
const CONNECTIONS: usize = 64;
/// With fewer requests per task, starting and ending the tasks would dominate.
const REQUESTS_MIN: u64 = 10;

pub(crate) fn inflight(report: &Report, pace: Pace) {
    let cells = ["lock", "write", "lease", "run"].map(|it| format!("inflight_{it}_{TASKS}/best"));
    if !cells.iter().any(|cell| report.wants(cell)) {
        return;
    }
    let service = Service::new(TASKS);
    let operations = (pace.guarded as u64 / TASKS).max(REQUESTS_MIN) * TASKS;
    let first = Round { number: 0, operations };
    service.assert_in_flight(first);

    let mut sides = Vec::from_iter(service.ours().into_iter().chain(service.peers()));
    for side in &mut sides {
        side.nanos_each(first);
    }
    let mut nanos = vec![Vec::new(); sides.len()];
    for number in 0..pace.medium_rounds() as u64 {
        for side in order(sides.len(), number) {
            nanos[side].push(sides[side].nanos_each(Round { number, operations }));
        }
    }

    let (ours, peers) = nanos.split_at(cells.len());
    let (plain, with_timeout) = peers.split_at(2);
    for ((cell, ours), peers) in cells.iter().zip(ours).zip([plain, plain, plain, with_timeout]) {
        report.times(cell, Figure::of(ours, fastest(peers)));
    }
}

fn fastest(sides: &[Vec<f64>]) -> &[f64] {
    let median = |rounds: &[f64]| quantile(&mut rounds.to_vec(), 0.5);
    sides.iter().min_by(|a, b| median(a).total_cmp(&median(b))).expect("there are peers")
}

/// What a request does while it holds its key.
async fn query() {
    static IDLE: Semaphore = Semaphore::const_new(CONNECTIONS);
    let _connection = IDLE.acquire().await;
    yield_now().await;
}

struct Service {
    runtime: Runtime,
    tasks: u64,
    next_key: Cell<u64>,
}

impl Service {
    fn new(tasks: u64) -> Self {
        let runtime = Builder::new_current_thread().enable_time().build();
        Self { runtime: runtime.expect("timers need no resources"), tasks, next_key: Cell::new(0) }
    }

    fn ours(&self) -> [Side<'_>; 4] {
        let holder = || Leases::<u64>::default().holder("service", TERM);
        [
            self.side(KeyedLock::<u64>::new(), |lock, keys| async move {
                for key in keys {
                    let _guard = lock.lock(key).await;
                    query().await;
                }
            }),
            self.side(KeyedRwLock::<u64>::new(), |lock, keys| async move {
                for key in keys {
                    let _guard = lock.write(key).await;
                    query().await;
                }
            }),
            self.side(holder(), |holder, keys| async move {
                for key in keys {
                    let _lease = holder.acquire(key).await.expect("the key is free");
                    query().await;
                }
            }),
            self.side(holder(), |holder, keys| async move {
                for key in keys {
                    let mut lease = holder.acquire(key).await.expect("the key is free");
                    lease.run(async |_| query().await).await.expect("it is held");
                }
            }),
        ]
    }

    /// Returns both peers, and then both with a timeout, which cancels work that hangs as `run` does.
    fn peers(&self) -> [Side<'_>; 4] {
        [
            self.side(Mutexes::new(true), |mutexes, keys| async move {
                for key in keys {
                    let guard = mutexes.of(key).lock_owned().await;
                    query().await;
                    drop(guard);
                    mutexes.remove_if_idle(key);
                }
            }),
            self.side(LockPool::new(), |pool, keys| async move {
                for key in keys {
                    let _guard = pool.async_lock(key).await;
                    query().await;
                }
            }),
            self.side(Mutexes::new(true), |mutexes, keys| async move {
                for key in keys {
                    let guard = mutexes.of(key).lock_owned().await;
                    timeout(TERM, query()).await.expect("the work is short");
                    drop(guard);
                    mutexes.remove_if_idle(key);
                }
            }),
            self.side(LockPool::new(), |pool, keys| async move {
                for key in keys {
                    let _guard = pool.async_lock(key).await;
                    timeout(TERM, query()).await.expect("the work is short");
                }
            }),
        ]
    }

    /// Returns a side in which each task runs `requests` on its own range of new keys.
    fn side<S: 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        lock: S,
        requests: fn(Arc<S>, Range<u64>) -> F,
    ) -> Side<'_>
    where
        Arc<S>: Send,
    {
        let lock = Arc::new(lock);
        Side::new("", move |round| {
            let each = round.operations / self.tasks;
            // All tasks exist before the first request, or early ones would finish before late ones start.
            let gate = Arc::new(Barrier::new(self.tasks as usize + 1));
            let spawn = |_| {
                let first = self.next_key.replace(self.next_key.get() + each);
                let lock = lock.clone();
                let gate = gate.clone();
                self.runtime.spawn(async move {
                    gate.wait().await;
                    requests(lock, first..first + each).await;
                })
            };
            let tasks = Vec::from_iter((0..self.tasks).map(spawn));
            let timer = self.runtime.spawn(async move {
                let start = Instant::now();
                gate.wait().await;
                for task in tasks {
                    task.await.expect("a measured task");
                }
                start.elapsed()
            });
            self.runtime.block_on(timer).expect("a measured task")
        })
    }

    /// Checks that the scheduler keeps most tasks inside a request, as the names of the cells claim.
    fn assert_in_flight(&self, round: Round) {
        #[derive(Default)]
        struct Census {
            in_flight: AtomicU64,
            /// The sum of `in_flight` at the start of each request.
            sum: AtomicU64,
        }
        let census = Arc::new(Census::default());
        let mut side = self.side(census.clone(), |census, keys| async move {
            for _ in keys {
                // Relaxed, all: only this thread runs the tasks.
                let in_flight = census.in_flight.fetch_add(1, Ordering::Relaxed);
                census.sum.fetch_add(in_flight, Ordering::Relaxed);
                query().await;
                census.in_flight.fetch_sub(1, Ordering::Relaxed);
            }
        });
        side.nanos_each(round);
        // Relaxed: as above.
        let mean = census.sum.load(Ordering::Relaxed) / round.operations;
        assert!(mean > self.tasks / 2, "only {mean} of {} tasks were in a request", self.tasks);
    }
}
