//! Tasks that queue for a permit, a read-write lock or a locked value, with and without a timeout.
//!
//! The peer is a `DashMap` of tokio's semaphores, read-write locks or mutexes, which never removes one.

use std::sync::Arc;

use bench_support::leases::key;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::{Holder, KeyedRwLock, Leases, LockedMap};
use tokio::runtime::Runtime;
use tokio::sync::{Mutex, RwLock, Semaphore};

use super::chart::Bar;
use super::tasks::{self, AsyncLock, Guard, TERM, Work, with_timeouts};
use super::waits::{Backlog, compare, now};
use crate::measure::Pace;
use crate::report::Report;

/// The number of requests that a task takes from the backlog at once.
const BATCH: usize = 16;
/// The limit of each semaphore. There are that many times fewer keys, so that as many tasks queue.
const PERMITS: usize = 4;
/// Marks a request of a read-write lock as a writer's. One in five is.
const WRITES: u64 = 1 << 63;

const PATIENT: &str = "no request waits that long";

/// Works while it keeps what a request was granted, and returns the [time](now) of the grant.
async fn hold<T>(_granted: T, work: Work) -> u64 {
    let granted = now();
    work.run().await;
    granted
}

struct Permits(Holder<u64>);

impl AsyncLock for Permits {
    async fn request(&self, key: u64, guard: Guard, work: Work) -> u64 {
        let request = self.0.permit(key / PERMITS as u64, PERMITS);
        let request = if guard == Guard::None { request } else { request.timeout(TERM) };
        hold(request.await.expect(PATIENT), work).await
    }
}

impl AsyncLock for KeyedRwLock<u64> {
    async fn request(&self, request: u64, guard: Guard, work: Work) -> u64 {
        let key = request & !WRITES;
        match (request & WRITES, guard) {
            (0, Guard::None) => hold(self.read(key).await, work).await,
            (0, _) => hold(self.read(key).timeout(TERM).await.expect(PATIENT), work).await,
            (_, Guard::None) => hold(self.write(key).await, work).await,
            (_, _) => hold(self.write(key).timeout(TERM).await.expect(PATIENT), work).await,
        }
    }
}

impl AsyncLock for LockedMap<u64, u64> {
    async fn request(&self, key: u64, guard: Guard, work: Work) -> u64 {
        let mut value = match guard {
            Guard::None => self.lock(key).await,
            _ => self.lock(key).timeout(TERM).await.expect(PATIENT),
        };
        *value.get_or_insert(0) += 1;
        hold(value, work).await
    }
}

struct Peer<T>(DashMap<u64, Arc<T>, RandomState>);

impl<T> Peer<T> {
    fn new() -> Self {
        Self(DashMap::default())
    }

    /// Takes only a read lock of the map if the key is known.
    #[inline(always)]
    fn of(&self, key: u64, new: impl FnOnce() -> T) -> Arc<T> {
        let known = self.0.get(&key).map(|it| it.clone());
        known.unwrap_or_else(|| self.0.entry(key).or_insert_with(|| Arc::new(new())).clone())
    }
}

impl AsyncLock for Peer<Semaphore> {
    async fn request(&self, key: u64, guard: Guard, work: Work) -> u64 {
        let semaphore = self.of(key / PERMITS as u64, || Semaphore::new(PERMITS));
        with_timeouts(semaphore.acquire_owned(), guard, work).await
    }
}

impl AsyncLock for Peer<RwLock<()>> {
    async fn request(&self, request: u64, guard: Guard, work: Work) -> u64 {
        let lock = self.of(request & !WRITES, RwLock::default);
        match request & WRITES {
            0 => with_timeouts(lock.read_owned(), guard, work).await,
            _ => with_timeouts(lock.write_owned(), guard, work).await,
        }
    }
}

impl AsyncLock for Peer<Mutex<u64>> {
    async fn request(&self, key: u64, guard: Guard, work: Work) -> u64 {
        let update = async {
            let mut value = self.of(key, Mutex::default).lock_owned().await;
            *value += 1;
            value
        };
        with_timeouts(update, guard, work).await
    }
}

struct Contest<'a> {
    report: &'a Report,
    pace: Pace,
    runtime: Runtime,
}

impl Contest<'_> {
    /// Reports the geometric mean over 64 keys and four, without and with a timeout. `mark` is added to every fifth key.
    fn run<A: AsyncLock, B: AsyncLock>(
        &self,
        kind: &str,
        mark: u64,
        ours: fn() -> A,
        peer: fn() -> B,
    ) {
        for (limit, guard) in [("", Guard::None), ("_timeout", Guard::Timeout)] {
            let cell = format!("contended_{kind}{limit}/tokio");
            if !self.report.wants(&cell) {
                continue;
            }
            let mut bars = Vec::new();
            for count in [64, 4] {
                let marked = |index| if index % 5 == 0 { mark } else { 0 };
                let request = |index| ((key(index) >> 33) % count) | marked(index);
                let keys: Arc<[u64]> = (0..self.pace.contended).map(request).collect();
                let backlog = || Backlog::new(&keys, BATCH);
                let ours = || tasks::run(&self.runtime, backlog(), ours(), (guard, Work::Yield));
                let peer = || tasks::run(&self.runtime, backlog(), peer(), (guard, Work::Yield));
                let name = format!("contended_{kind}{limit}_keys{count}");
                bars.extend(compare(&name, &[("ours", &ours)], &[("tokio", &peer)], self.pace));
            }
            Bar::mean(cell.clone(), &bars).report(self.report, &cell);
        }
    }
}

pub(crate) fn queued(report: &Report, pace: Pace) {
    let contest = Contest { report, pace, runtime: tasks::runtime(2) };
    let permits = || Permits(Leases::default().holder("all", TERM));
    contest.run("permits", 0, permits, Peer::<Semaphore>::new);
    contest.run("rw_lock", WRITES, KeyedRwLock::<u64>::new, Peer::<RwLock<()>>::new);
    contest.run("locked_map", 0, LockedMap::<u64, u64>::new, Peer::<Mutex<u64>>::new);
}
